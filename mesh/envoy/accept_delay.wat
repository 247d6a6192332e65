;; A network filter (Proxy-Wasm 0.2.1) that holds each new connection for a millisecond or two.
;; `gates.py` says why. After a change, run `python -m tests.mesh.envoy.wasm_modules`.
;;
;; Each thread of Envoy has an instance, whose connections get consecutive IDs.
(module
  (import "env" "proxy_set_tick_period_milliseconds" (func $set_tick_period (param i32) (result i32)))
  (import "env" "proxy_set_effective_context" (func $select_connection (param i32) (result i32)))
  (import "env" "proxy_continue_stream" (func $continue_stream (param i32) (result i32)))

  (memory (export "memory") 1)

  ;; The IDs of the last connection that was resumed, of the last that the next tick resumes, and of the newest.
  (global $resumed (mut i32) (i32.const 0))
  (global $due (mut i32) (i32.const 0))
  (global $newest (mut i32) (i32.const 0))
  ;; The root context of the newest connection, and the one that was last told to tick. An earlier one may be gone.
  (global $root (mut i32) (i32.const 0))
  (global $ticking_root (mut i32) (i32.const 0))

  ;; The values of the interface.
  (global $pause i32 (i32.const 1))
  (global $downstream i32 (i32.const 2))

  ;; Envoy requires these two.
  (func (export "proxy_abi_version_0_2_1"))
  (func (export "proxy_on_memory_allocate") (param i32) (result i32) (i32.const 0))

  (func (export "proxy_on_context_create") (param $connection i32) (param $parent i32)
    (global.set $root (local.get $parent)))

  ;; While the ticks run, the next one may follow at once, so a connection waits for the one after that.
  (func (export "proxy_on_new_connection") (param $connection i32) (result i32)
    (if (i32.eq (global.get $resumed) (global.get $newest))
      (then
        (global.set $resumed (i32.sub (local.get $connection) (i32.const 1)))
        (global.set $due (local.get $connection))
        (global.set $ticking_root (i32.const 0))))
    (if (i32.ne (global.get $ticking_root) (global.get $root))
      (then
        (global.set $ticking_root (global.get $root))
        (drop (call $set_tick_period (i32.const 1)))))
    (global.set $newest (local.get $connection))
    (global.get $pause))

  (func (export "proxy_on_tick") (param $ticked i32)
    (block $done
      (loop $next
        (br_if $done (i32.eq (global.get $resumed) (global.get $due)))
        (global.set $resumed (i32.add (global.get $resumed) (i32.const 1)))
        (if (i32.eqz (call $select_connection (global.get $resumed)))  ;; This fails for one that has ended.
          (then (drop (call $continue_stream (global.get $downstream)))))
        (br $next)))
    (global.set $due (global.get $newest))
    (if (i32.eq (global.get $resumed) (global.get $newest))
      (then
        (drop (call $select_connection (local.get $ticked)))
        (drop (call $set_tick_period (i32.const 0)))))))
