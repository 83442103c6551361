# Alerts for Prometheus on the metrics of adapters/idemotel. They work as they are, if each
# receiver and guard is watched under the name of its queue. adapters/idemotel/README.md explains
# the metrics.
groups:
  - name: idem
    rules:
      # increase() doesn't see the first event of a new series, so that one is taken as it is.
      - record: idem:results:recent
        expr: (idem_results_total unless idem_results_total offset 10m) or increase(idem_results_total[10m])

      - alert: IdemMessagesRejected
        expr: sum by (job, messaging_destination_name) (idem:results:recent{idem_result="rejected", messaging_destination_name!=""}) > 0
        annotations:
          summary: Messages of {{ $labels.messaging_destination_name }} were rejected.
          action: Read the errors in the log ("message rejected"), fix the cause, then move the messages back with the adapter's Redrive. They run again.

      - alert: IdemMessagesFail
        expr: >
          sum by (job, messaging_destination_name) (rate(idem_results_total{idem_result="retried"}[5m]))
          / sum by (job, messaging_destination_name) (rate(idem_results_total{idem_result=~"retried|handled"}[5m])) > 0.2
        for: 5m
        annotations:
          summary: More than a fifth of the runs for {{ $labels.messaging_destination_name }} fail.
          action: Read the errors in the log ("the handler failed") and look at what the handler depends on. Until it works the messages are tried again, up to MaxAttempts, or without a limit if the handler returns idem.Transient.

      - alert: IdemNotConsuming
        expr: idem_receiver_consuming == 0
        for: 2m
        annotations:
          summary: "{{ $labels.instance }} receives no messages of {{ $labels.idem_receiver_name }}."
          action: Read the error in the log ("not consuming"), or the one that Run has returned. Check the broker, the credentials, and that the queue exists.

      - alert: IdemHandlerHangs
        expr: idem_receiver_oldest_run_seconds > 10 * 60
        annotations:
          summary: A handler of {{ $labels.idem_receiver_name }} on {{ $labels.instance }} has been running for over 10 minutes.
          action: The log has the message's id ("has been running"). Take a goroutine dump, and set Receiver.Timeout.

      - alert: IdemReceiverStuck
        # This one needs no guard. It leaves out what IdemStuck reports.
        expr: >
          idem_receiver_running + idem_receiver_backing_off + idem_receiver_waiting > 0
          unless time() - idem_receiver_last_success_seconds < 2 * 60
          unless on (job, instance, idem_receiver_name)
          label_replace(idem_guard_in_flight > 0, "idem_receiver_name", "$1", "idem_guard_name", "(.*)")
        for: 10m
        annotations:
          summary: "{{ $labels.instance }} has messages of {{ $labels.idem_receiver_name }}, and has handled none for over 10 minutes."
          action: If they back off, fix the cause of the errors in the log. If they run, a handler hangs. If they only wait, look at the shared store, and at the replica that has their duplicates.

      - alert: IdemStuck
        expr: >
          min_over_time(idem_guard_in_flight[10m]) > 0 unless on (job, instance, idem_guard_name) label_replace(
          sum by (job, instance, messaging_destination_name) (increase(idem_results_total{idem_result="handled"}[10m])) > 0,
          "idem_guard_name", "$1", "messaging_destination_name", "(.*)")
        annotations:
          summary: "{{ $labels.instance }} has messages of {{ $labels.idem_guard_name }}, and has handled none for 10 minutes."
          action: If the log has errors, fix their cause. If not, a handler hangs. Take a goroutine dump, restart the process, and set Receiver.Timeout.

      - alert: IdemLeaseExpired
        expr: increase(idem_guard_expired_leases_total[10m]) > 0
        annotations:
          summary: The guard {{ $labels.idem_guard_name }} has dropped a claim, because it outlasted its lease or too many were in flight. A duplicate of its message can run too.
          action: The log names the cause. For the lease, set Receiver.Timeout, or raise WithLease. For too many claims, raise WithMaxTracked.

      - alert: IdemWindowNearlyTooShort
        expr: >
          increase(idem_guard_late_duplicates_total[30m]) / increase(idem_guard_duplicates_total[30m]) > 0.5
          and increase(idem_guard_duplicates_total[30m]) > 10
        annotations:
          summary: Duplicates on {{ $labels.idem_guard_name }} come so late that the next ones may be missed.
          action: Double WithWindow, and WithMaxTracked with it.

      - alert: IdemMemoryFull
        # A shared guard has the store, which forgets nothing early.
        expr: increase(idem_guard_early_rotations_total[10m]) > 0 unless on (job, instance, idem_guard_name) idem_store_down
        annotations:
          summary: The guard of {{ $labels.idem_guard_name }} forgets messages early, because there are too many.
          action: Set WithMaxTracked to at least 1.25 times the messages that arrive within the window at the peak.

      - alert: IdemMessagesWithoutID
        expr: increase(idem_guard_unidentified_total[10m]) > 0
        annotations:
          summary: Messages of {{ $labels.idem_guard_name }} have no id, so their duplicates run.
          action: Find the publisher that sets no id, and let it set one (docs/ids.md).

      - alert: IdemStoreDown
        expr: idem_store_down == 1
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} can't reach the shared store of {{ $labels.idem_guard_name }}."
          action: Bring the store back, and don't restart consumers until then, because only their memory knows what was handled in the meantime.

      - alert: IdemRequestsUnclear
        expr: sum by (job, http_route, idem_reason) (idem:results:recent{idem_reason=~"store-down|outcome-unknown|interrupted"}) > 0
        annotations:
          summary: Requests to {{ $labels.http_route }} got the response "{{ $labels.idem_reason }}".
          action: Look at the database. After "interrupted", find out whether the work was done before you let the key run again (docs/http.md#letting-a-request-run-again).

      # Every replica reads the same outbox from the database.
      - alert: IdemOutboxDelayed
        expr: max by (job, idem_outbox_name) (idem_outbox_oldest_age_seconds) > 5 * 60
        annotations:
          summary: A message has waited in the outbox {{ $labels.idem_outbox_name }} for over 5 minutes.
          action: Unless it is parked, check that a relay runs, and read its errors in the log. The messages are published when the broker takes them.

      - alert: IdemOutboxParked
        expr: max by (job, idem_outbox_name) (idem_outbox_parked) > 0
        annotations:
          summary: The broker refuses messages of the outbox {{ $labels.idem_outbox_name }}, and their keys wait.
          action: List the parked messages with their errors, then retry or discard each (docs/outbox.md).

      - alert: IdemOutboxUnreadable
        expr: max by (job, idem_outbox_name) (idem_outbox_readable) == 0
        for: 5m
        annotations:
          summary: No replica can read the figures of the outbox {{ $labels.idem_outbox_name }}, so its other alerts can't fire.
          action: Look at the database. It is down, lacks the outbox's tables, or takes over two seconds to count the backlog.
