;; A network filter (Proxy-Wasm 0.2.1) that delays a caller's close for a moment, unless the server has replied.
;; `close_delay.py` says why. After a change, run `python -m tests.mesh.envoy.close_delay_module`.
;;
;; Each thread of Envoy has an instance. Its memory holds:
;;   at 0        the time that was read last
;;   at $replied a table of the connections with a reply. One that another has displaced is delayed needlessly.
;;   at $queue   the delayed connections, oldest first: 4 bytes for the ID, 4 unused, and 8 for the deadline
(module
  (import "env" "proxy_set_tick_period_milliseconds" (func $set_tick_period (param i32) (result i32)))
  (import "env" "proxy_set_effective_context" (func $select_connection (param i32) (result i32)))
  (import "env" "proxy_continue_stream" (func $continue_stream (param i32) (result i32)))
  (import "wasi_snapshot_preview1" "clock_time_get" (func $read_clock (param i32 i64 i32) (result i32)))

  (memory (export "memory") 1)

  (global $delay_nanoseconds i64 (i64.const 120_000_000))
  (global $tick_milliseconds i32 (i32.const 20))
  (global $replied i32 (i32.const 16))
  (global $replied_slots i32 (i32.const 8192))
  (global $queue i32 (i32.const 32784))
  (global $queue_end (mut i32) (i32.const 32784))
  (global $entry_size i32 (i32.const 16))

  ;; The values of the two interfaces.
  (global $continue i32 (i32.const 0))
  (global $pause i32 (i32.const 1))
  (global $downstream i32 (i32.const 2))
  (global $monotonic i32 (i32.const 1))

  ;; Envoy requires these.
  (func (export "proxy_abi_version_0_2_1"))
  (func (export "proxy_on_context_create") (param i32 i32))
  (func (export "proxy_on_memory_allocate") (param i32) (result i32) (i32.const 0))

  (func $now (result i64)
    (drop (call $read_clock (global.get $monotonic) (i64.const 0) (i32.const 0)))
    (i64.load (i32.const 0)))

  ;; Returns the address of a connection's slot in the table of replies.
  (func $find_slot (param $connection i32) (result i32)
    (i32.add
      (global.get $replied)
      (i32.mul (i32.rem_u (local.get $connection) (global.get $replied_slots)) (i32.const 4))))

  ;; Returns whether the queue has room for another entry.
  (func $make_room (result i32)
    (if (i32.lt_u (global.get $queue_end) (i32.mul (memory.size) (i32.const 65536)))
      (then (return (i32.const 1))))
    (i32.ne (memory.grow (i32.const 1)) (i32.const -1)))

  (func (export "proxy_on_upstream_data") (param $connection i32) (param $size i32) (param $is_end i32) (result i32)
    (i32.store (call $find_slot (local.get $connection)) (local.get $connection))
    (global.get $continue))

  (func (export "proxy_on_downstream_data") (param $connection i32) (param $size i32) (param $is_end i32) (result i32)
    (if (i32.eqz (local.get $is_end))
      (then (return (global.get $continue))))
    (if (i32.eq (i32.load (call $find_slot (local.get $connection))) (local.get $connection))
      (then (return (global.get $continue))))
    (if (i32.eqz (call $make_room))
      (then (return (global.get $continue))))
    (i32.store (global.get $queue_end) (local.get $connection))
    (i64.store offset=8 (global.get $queue_end) (i64.add (call $now) (global.get $delay_nanoseconds)))
    (global.set $queue_end (i32.add (global.get $queue_end) (global.get $entry_size)))
    (drop (call $set_tick_period (global.get $tick_milliseconds)))
    (global.get $pause))

  ;; Resumes the connections whose deadline has passed. The ticks stop while none is delayed.
  (func (export "proxy_on_tick") (param $root i32)
    (local $entry i32) (local $now i64) (local $remaining i32)
    (local.set $entry (global.get $queue))
    (local.set $now (call $now))
    (block $done
      (loop $next
        (br_if $done (i32.eq (local.get $entry) (global.get $queue_end)))
        (br_if $done (i64.gt_u (i64.load offset=8 (local.get $entry)) (local.get $now)))
        (if (i32.eqz (call $select_connection (i32.load (local.get $entry))))  ;; This fails for one that has ended.
          (then (drop (call $continue_stream (global.get $downstream)))))
        (local.set $entry (i32.add (local.get $entry) (global.get $entry_size)))
        (br $next)))
    (local.set $remaining (i32.sub (global.get $queue_end) (local.get $entry)))
    (memory.copy (global.get $queue) (local.get $entry) (local.get $remaining))
    (global.set $queue_end (i32.add (global.get $queue) (local.get $remaining)))
    (if (i32.eqz (local.get $remaining))
      (then (drop (call $set_tick_period (i32.const 0)))))))
