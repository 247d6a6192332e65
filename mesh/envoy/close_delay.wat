;; A network filter (Proxy-Wasm 0.2.1) that delays a caller's close for a moment, unless the server has replied.
;; `close_delay.py` says why. After a change, run `python -m tests.mesh.envoy.wasm_modules`.
;;
;; Each thread of Envoy has an instance. Its memory holds:
;;   at 0        the result of the last call to Envoy
;;   at $setting the VM's configuration: the nanoseconds of the delay, and of that for a caller that has sent
;;               nothing, in 8 bytes each
;;   at $replied a table of the connections with a reply. One that another has displaced is delayed needlessly.
;;   at $begun   likewise, of those that have passed on enough bytes to tell them from TLS; they get the short delay
;;   at $silent  likewise, of those that have sent nothing
;;   at $queue   the delayed connections, oldest first: 4 bytes for the ID, 4 unused, and 8 for the deadline
(module
  (import "env" "proxy_set_tick_period_milliseconds" (func $set_tick_period (param i32) (result i32)))
  (import "env" "proxy_set_effective_context" (func $select_connection (param i32) (result i32)))
  (import "env" "proxy_continue_stream" (func $continue_stream (param i32) (result i32)))
  (import "wasi_snapshot_preview1" "clock_time_get" (func $read_clock (param i32 i64 i32) (result i32)))
  (import "env" "proxy_get_buffer_bytes" (func $read_buffer (param i32 i32 i32 i32 i32) (result i32)))

  (memory (export "memory") 2)

  (global $short_delay_nanoseconds i64 (i64.const 120_000_000))
  (global $tick_milliseconds i32 (i32.const 20))
  (global $tls_header_size i32 (i32.const 5))
  (global $setting i32 (i32.const 8))
  (global $slots i32 (i32.const 8192))
  (global $replied i32 (i32.const 32))
  (global $begun i32 (i32.const 32800))
  (global $silent i32 (i32.const 65568))
  (global $queue i32 (i32.const 98336))
  (global $queue_end (mut i32) (i32.const 98336))
  (global $entry_size i32 (i32.const 16))

  ;; The values of the two interfaces.
  (global $continue i32 (i32.const 0))
  (global $pause i32 (i32.const 1))
  (global $downstream i32 (i32.const 2))
  (global $vm_configuration i32 (i32.const 6))
  (global $monotonic i32 (i32.const 1))

  ;; Envoy requires this.
  (func (export "proxy_abi_version_0_2_1"))

  ;; Only the configuration is ever read into the memory.
  (func (export "proxy_on_memory_allocate") (param i32) (result i32) (global.get $setting))

  (func (export "proxy_on_vm_start") (param $root i32) (param $size i32) (result i32)
    (i32.eqz
      (call $read_buffer (global.get $vm_configuration) (i32.const 0) (i32.const 16) (i32.const 0) (i32.const 4))))

  (func $now (result i64)
    (drop (call $read_clock (global.get $monotonic) (i64.const 0) (i32.const 0)))
    (i64.load (i32.const 0)))

  ;; Returns the address of a connection's slot in a table.
  (func $find_slot (param $table i32) (param $connection i32) (result i32)
    (i32.add (local.get $table) (i32.mul (i32.rem_u (local.get $connection) (global.get $slots)) (i32.const 4))))

  (func $add (param $table i32) (param $connection i32)
    (i32.store (call $find_slot (local.get $table) (local.get $connection)) (local.get $connection)))

  (func $contains (param $table i32) (param $connection i32) (result i32)
    (i32.eq (i32.load (call $find_slot (local.get $table) (local.get $connection))) (local.get $connection)))

  (func $choose_delay (param $connection i32) (result i64)
    (if (call $contains (global.get $begun) (local.get $connection))
      (then (return (global.get $short_delay_nanoseconds))))
    (if (call $contains (global.get $silent) (local.get $connection))
      (then (return (i64.load offset=8 (global.get $setting)))))
    (i64.load (global.get $setting)))

  ;; Returns whether the queue has room for another entry.
  (func $make_room (result i32)
    (if (i32.lt_u (global.get $queue_end) (i32.mul (memory.size) (i32.const 65536)))
      (then (return (i32.const 1))))
    (i32.ne (memory.grow (i32.const 1)) (i32.const -1)))

  (func (export "proxy_on_context_create") (param $connection i32) (param $root i32)
    (call $add (global.get $silent) (local.get $connection)))

  (func (export "proxy_on_upstream_data") (param $connection i32) (param $size i32) (param $is_end i32) (result i32)
    (call $add (global.get $replied) (local.get $connection))
    (global.get $continue))

  (func (export "proxy_on_downstream_data") (param $connection i32) (param $size i32) (param $is_end i32) (result i32)
    (local $delay i64)
    (if (local.get $size)
      (then (i32.store (call $find_slot (global.get $silent) (local.get $connection)) (i32.const 0))))
    (if (i32.eqz (local.get $is_end))
      (then
        (if (i32.ge_u (local.get $size) (global.get $tls_header_size))
          (then (call $add (global.get $begun) (local.get $connection))))
        (return (global.get $continue))))
    (if (call $contains (global.get $replied) (local.get $connection))
      (then (return (global.get $continue))))
    (local.set $delay (call $choose_delay (local.get $connection)))
    (if (i64.eqz (local.get $delay))
      (then (return (global.get $continue))))
    (if (i32.eqz (call $make_room))
      (then (return (global.get $continue))))
    (i32.store (global.get $queue_end) (local.get $connection))
    (i64.store offset=8 (global.get $queue_end) (i64.add (call $now) (local.get $delay)))
    (global.set $queue_end (i32.add (global.get $queue_end) (global.get $entry_size)))
    (drop (call $set_tick_period (global.get $tick_milliseconds)))
    (global.get $pause))

  ;; Resumes the connections whose deadline has passed. The ticks stop while none is delayed.
  (func (export "proxy_on_tick") (param $root i32)
    (local $entry i32) (local $kept_end i32) (local $now i64)
    (local.set $entry (global.get $queue))
    (local.set $kept_end (global.get $queue))
    (local.set $now (call $now))
    (block $done
      (loop $next
        (br_if $done (i32.eq (local.get $entry) (global.get $queue_end)))
        (if (i64.gt_u (i64.load offset=8 (local.get $entry)) (local.get $now))
          (then
            (memory.copy (local.get $kept_end) (local.get $entry) (global.get $entry_size))
            (local.set $kept_end (i32.add (local.get $kept_end) (global.get $entry_size))))
          (else
            (if (i32.eqz (call $select_connection (i32.load (local.get $entry))))  ;; This fails for one that has ended.
              (then (drop (call $continue_stream (global.get $downstream)))))))
        (local.set $entry (i32.add (local.get $entry) (global.get $entry_size)))
        (br $next)))
    (global.set $queue_end (local.get $kept_end))
    (if (i32.eq (local.get $kept_end) (global.get $queue))
      (then (drop (call $set_tick_period (i32.const 0)))))))
