# Alerts for Prometheus on the metrics of adapters/idemotel. They work as they are, if each
# receiver and guard is watched under the name of its destination. adapters/idemotel/README.md explains
# the metrics. Scrape or push at least once a minute. Keep each range at 3 minutes or more, since a rate
# needs two samples, and the newest may be late.
groups:
  - name: idem
    rules:
      # The results of the last 10 minutes. increase() misses the first events of a new series, and those after
      # a restart if the counter reads as before. So such counters are taken whole. A series counts as new
      # after a gap of 5 minutes.
      - record: idem:results:recent
        expr: >
          (idem_results_total unless last_over_time(idem_results_total[5m] offset 10m))
          or (idem_results_total and on (job, instance) resets(idem_results_total[10m]) > 0)
          or increase(idem_results_total[10m])

      # 1 while some replica reports a Receiver, and 0 for a day after that.
      - record: idem:receiver:reported
        expr: >
          group by (job, idem_receiver_name) (idem_receiver_consuming)
          or 0 * group by (job, idem_receiver_name) (last_over_time(idem_receiver_consuming[1d]))

      - alert: IdemConsumerGone
        # This also finds a crash loop, unless the processes are back before the next scrape. To leave out jobs
        # that scale to zero, write idem:receiver:reported{job!~"reports|exports"} in both places.
        expr: avg_over_time(idem:receiver:reported[5m]) < 0.5 or resets(idem:receiver:reported[15m]) >= 4
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: The consumer of {{ $labels.idem_receiver_name }} is gone from all replicas of {{ $labels.job }}, or keeps crashing.
          action: Check that the processes run, that Prometheus can scrape them, and that the context of Run hasn't ended. If you have removed or renamed the consumer, silence this alert for a day.
          runbook_url: https://github.com/idem-go/idem/blob/main/docs/runbook.md#what-is-stuck

      - alert: IdemMessagesRejected
        expr: sum by (job, messaging_destination_name) (idem:results:recent{idem_result="rejected", http_route=""}) > 0
        labels: {severity: warning}
        annotations:
          summary: Messages of {{ $labels.messaging_destination_name }} were rejected.
          action: Count the causes with "idem dlq stats", and fix them. Discard the dead letters that were repaired or published again, and only then redrive the others.
          runbook_url: https://github.com/idem-go/idem/blob/main/docs/runbook.md#how-do-i-run-it-again

      - alert: IdemMessagesFail
        # The range is shorter than "for", so that a short outage passes.
        expr: >
          sum by (job, messaging_destination_name) (rate(idem_results_total{idem_result="retried"}[3m]))
          / sum by (job, messaging_destination_name) (rate(idem_results_total{idem_result=~"retried|handled"}[3m])) > 0.2
        for: 6m
        labels: {severity: warning}
        annotations:
          summary: More than a fifth of the runs for {{ $labels.messaging_destination_name }} fail.
          action: Read the errors in the log ("the handler failed" or "transient error") and look at what the handler depends on. Until it works the messages are tried again, up to MaxAttempts, or without a limit if the handler returns idem.Transient.
          runbook_url: https://github.com/idem-go/idem/blob/main/docs/runbook.md#what-is-stuck

      - alert: IdemMessageKeepsFailing
        # Keep the threshold and "for" together below Receiver.HoldTimeout. A postponed message can count as
        # failing while it is back, and "for" lets that pass. If a consumer has such a message at all times, as with
        # many of them or a delay below its backoff, leave it out with {idem_receiver_name!="orders"}.
        expr: idem_receiver_oldest_failure_seconds > 10 * 60
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: A message of {{ $labels.idem_receiver_name }} on {{ $labels.instance }} has been failing for over 10 minutes.
          action: The log has its id ("messages keep failing"). Fix the cause of its error, or the dead-letter queue ("reject failed"). Return idem.Transient only for an outage.
          runbook_url: https://github.com/idem-go/idem/blob/main/docs/runbook.md#what-is-stuck

      - alert: IdemWorkersBusy
        # Only replicas that report workers count. Watermill and Lambda have 0, and an earlier idemotel has no such gauge.
        expr: >
          sum by (job, idem_receiver_name) (sum_over_time(idem_receiver_running[5m]) and sum_over_time(idem_receiver_workers[5m]) > 0)
          / sum by (job, idem_receiver_name) (sum_over_time(idem_receiver_workers[5m])) > 0.9
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Over 90 % of the workers for {{ $labels.idem_receiver_name }} have been busy for half an hour.
          action: Look at the length of the queue. If runs have become slower, find out why. Otherwise add workers or replicas.
          runbook_url: https://github.com/idem-go/idem/blob/main/docs/runbook.md#what-is-stuck

      - alert: IdemConsumerBehind
        # This needs the time at which a message was sent. Kafka, JetStream and Redis have it, and RabbitMQ does if the
        # publisher sets a timestamp. If producers backdate their messages, or a consumer delays them on purpose, the
        # alert is false. To leave such a queue out, write idem_message_age_seconds_bucket{messaging_destination_name!="orders"}.
        expr: histogram_quantile(0.99, sum by (job, messaging_destination_name, le) (rate(idem_message_age_seconds_bucket[5m]))) > 10 * 60
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: For 20 minutes, messages of {{ $labels.messaging_destination_name }} have been over 10 minutes old when their handler starts.
          action: If the workers are busy, add workers or replicas. If they are idle, let more messages run at once, with more partitions or groups, or a higher prefetch or MaxAckPending.
          runbook_url: https://github.com/idem-go/idem/blob/main/docs/runbook.md#what-is-stuck

      - alert: IdemNotConsuming
        expr: idem_receiver_consuming == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} receives no messages of {{ $labels.idem_receiver_name }}."
          action: Read the error in the log ("not consuming"), or the one that Run has returned. Check the broker, the credentials, and that the queue exists.
          runbook_url: https://github.com/idem-go/idem/blob/main/docs/runbook.md#what-is-stuck

      - alert: IdemHandlerHangs
        expr: idem_receiver_oldest_run_seconds > 10 * 60
        labels: {severity: critical}
        annotations:
          summary: A handler of {{ $labels.idem_receiver_name }} on {{ $labels.instance }} has been running for over 10 minutes.
          action: The log has the message's id ("has been running"). Take a goroutine dump, and set Receiver.Timeout.
          runbook_url: https://github.com/idem-go/idem/blob/main/docs/runbook.md#what-is-stuck

      - alert: IdemReceiverStuck
        # This one needs no guard. Skipped duplicates are progress too. It leaves out what IdemStuck reports.
        expr: >
          idem_receiver_running + idem_receiver_backing_off + idem_receiver_waiting > 0
          unless time() - idem_receiver_last_success_seconds < 2 * 60
          unless on (job, instance, idem_receiver_name)
          label_replace(rate(idem_results_total{idem_result="skipped"}[3m]) > 0, "idem_receiver_name", "$1", "messaging_destination_name", "(.*)")
          unless on (job, instance, idem_receiver_name)
          label_replace(idem_guard_in_flight > 0 and idem_guard_completed_total, "idem_receiver_name", "$1", "idem_guard_name", "(.*)")
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has messages of {{ $labels.idem_receiver_name }}, and has handled none for over 10 minutes."
          action: If they back off, fix the cause of the errors in the log. If they run, a handler hangs. If they only wait, look at the shared store, and at the replica that has their duplicates. Otherwise take a goroutine dump.
          runbook_url: https://github.com/idem-go/idem/blob/main/docs/runbook.md#what-is-stuck

      - alert: IdemStuck
        # The second line leaves out a process that has just begun or ended.
        expr: >
          min_over_time(idem_guard_in_flight[10m]) > 0 and changes(idem_guard_completed_total[10m]) == 0
          and idem_guard_in_flight and idem_guard_in_flight offset 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has messages of {{ $labels.idem_guard_name }}, and has handled none for 10 minutes."
          action: If the log has errors, fix their cause. If not, a handler hangs. Take a goroutine dump, restart the process, and set Receiver.Timeout.
          runbook_url: https://github.com/idem-go/idem/blob/main/docs/runbook.md#what-is-stuck

      - alert: IdemLeaseExpired
        expr: increase(idem_guard_expired_leases_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: The guard {{ $labels.idem_guard_name }} has dropped a claim, because it outlasted its lease or too many were in flight. A duplicate of its message can run too.
          action: The log names the cause. For the lease, set Receiver.Timeout, or raise WithLease. For too many claims, raise WithMaxTracked.
          runbook_url: https://github.com/idem-go/idem/blob/main/docs/runbook.md#why-did-it-run-twice

      - alert: IdemWindowNearlyTooShort
        expr: >
          increase(idem_guard_late_duplicates_total[30m]) / increase(idem_guard_duplicates_total[30m]) > 0.5
          and increase(idem_guard_duplicates_total[30m]) > 10
        labels: {severity: warning}
        annotations:
          summary: Duplicates on {{ $labels.idem_guard_name }} come so late that the next ones may be missed, or different messages have one id.
          action: First check that the skipped messages are duplicates, since different messages with one id look the same and are lost. Then double WithWindow, and WithMaxTracked with it.
          runbook_url: https://github.com/idem-go/idem/blob/main/docs/runbook.md#why-did-it-run-twice

      - alert: IdemMemoryFull
        # A shared guard has the store, which forgets nothing early.
        expr: increase(idem_guard_early_rotations_total[10m]) > 0 unless on (job, instance, idem_guard_name) idem_store_down
        labels: {severity: warning}
        annotations:
          summary: The guard of {{ $labels.idem_guard_name }} forgets messages early, because there are too many.
          action: Set WithMaxTracked to at least 1.25 times the messages that arrive within the window at the peak.
          runbook_url: https://github.com/idem-go/idem/blob/main/docs/runbook.md#why-did-it-run-twice

      - alert: IdemMessagesWithoutID
        # The first line is for guards. The others are for inboxes, and for any other observed Receiver. If its handler
        # needs no id or finds its own, write idem_unidentified_total{messaging_destination_name!="orders"} in each place.
        expr: >
          increase(idem_guard_unidentified_total[10m]) > 0
          or on (job, instance, idem_guard_name) sum by (job, instance, idem_guard_name) (label_replace(
          (idem_unidentified_total unless last_over_time(idem_unidentified_total[5m] offset 10m))
          or (idem_unidentified_total and on (job, instance) resets(idem_results_total[10m]) > 0)
          or increase(idem_unidentified_total[10m]),
          "idem_guard_name", "$1", "messaging_destination_name", "(.*)")) > 0
        labels: {severity: warning}
        annotations:
          summary: Messages of {{ $labels.idem_guard_name }} have no id, so their duplicates run.
          action: Find the publisher that sets no id, and let it set one. If the id is in the body, let the adapter read it (docs/ids.md).
          runbook_url: https://github.com/idem-go/idem/blob/main/docs/runbook.md#why-did-it-run-twice

      - alert: IdemStoreDown
        expr: idem_store_down == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} can't reach the shared store of {{ $labels.idem_guard_name }}."
          action: Bring the store back, and don't restart consumers until then, because only their memory knows what was handled in the meantime.
          runbook_url: https://github.com/idem-go/idem/blob/main/docs/runbook.md#why-did-it-run-twice

      - alert: IdemRequestsUnclear
        # After "store-down" a retry is safe, so that reason counts only if it goes on. To show that, an endpoint
        # needs a request every three minutes.
        expr: >
          sum by (job, http_route, idem_reason) (idem:results:recent{idem_reason=~"outcome-unknown|interrupted"}) > 0
          or (sum by (job, http_route, idem_reason) (increase(idem_results_total{idem_reason="store-down"}[3m])) > 0
          and sum by (job, http_route, idem_reason) (increase(idem_results_total{idem_reason="store-down"}[3m] offset 5m)) > 0)
        labels: {severity: warning}
        annotations:
          summary: Requests to {{ $labels.http_route }} got the response "{{ $labels.idem_reason }}".
          action: Look at the database. After "interrupted", find out whether the work was done before you let the key run again (docs/providers.md#letting-a-request-run-again).
          runbook_url: https://github.com/idem-go/idem/blob/main/docs/runbook.md#why-do-requests-fail

      - alert: IdemRequestsFail
        # A handler's own 4xx may be a declined card, and on echo and Fiber so may the reason "error".
        # The rule needs five failures, and at least one request in five minutes.
        expr: >
          sum by (job, http_route) (rate(idem_results_total{http_route!="", idem_reason=~"5..|panic|failed|rolled-back|body-consumed|in-progress|key-reused|cancelled"}[5m]))
          / sum by (job, http_route) (rate(idem_results_total{http_route!=""}[5m])) > 0.2
          and sum by (job, http_route) (increase(idem_results_total{http_route!="", idem_result=~"returned|rejected"}[15m])) > 4
        for: 7m
        labels: {severity: warning}
        annotations:
          summary: More than a fifth of the requests to {{ $labels.http_route }} fail.
          action: The dashboard's panel "Returned and rejected" shows the reasons, and the runbook explains them.
          runbook_url: https://github.com/idem-go/idem/blob/main/docs/runbook.md#why-do-requests-fail

      # Every replica reads the same outbox from the database.
      - alert: IdemOutboxDelayed
        expr: max by (job, idem_outbox_name) (idem_outbox_oldest_age_seconds) > 5 * 60
        labels: {severity: critical}
        annotations:
          summary: A message has waited in the outbox {{ $labels.idem_outbox_name }} for over 5 minutes.
          action: Unless it is parked, check that a relay runs, and read its errors in the log. The messages are published when the broker takes them.
          runbook_url: https://github.com/idem-go/idem/blob/main/docs/runbook.md#why-isnt-an-event-published

      - alert: IdemOutboxParked
        expr: max by (job, idem_outbox_name) (idem_outbox_parked) > 0
        labels: {severity: critical}
        annotations:
          summary: The broker refuses messages of the outbox {{ $labels.idem_outbox_name }}, and their keys wait.
          action: List the parked messages with their errors, then retry or discard each (docs/outbox.md).
          runbook_url: https://github.com/idem-go/idem/blob/main/docs/runbook.md#why-isnt-an-event-published

      - alert: IdemOutboxUnreadable
        expr: max by (job, idem_outbox_name) (idem_outbox_readable) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: No replica can read the figures of the outbox {{ $labels.idem_outbox_name }}, so its other alerts can't fire.
          action: Look at the database. It is down, lacks the outbox's tables, or takes over two seconds to count the backlog.
          runbook_url: https://github.com/idem-go/idem/blob/main/docs/runbook.md#is-the-store-healthy
