//go:build go1.25

package idemotel_test

import (
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/internal/testkit"
)

// day is what happens to a shop, and exactly which alerts fire from then on.
type day struct {
	name    string
	parts   []part
	before  step // followed by 12 quiet minutes; may be nil
	happens step
	minutes int // from its beginning to the end of the test
	alerts  string
}

var (
	everything = []part{inbox, guarded, sharedGuard, ownLoop, endpoint, relay}
	consumers  = []part{inbox, guarded, sharedGuard}
)

var days = []day{
	{"steady", everything, nil, with(conditions{}), 15, ""},
	{"steady without workers", only(router), nil, with(conditions{}), 35, ""},
	{"idle", everything, nil, with(conditions{idle: true}), 15, ""},
	{"a rolling deploy", everything, nil, deploy, 15, ""},
	{"a half-finished upgrade at half load", only(inbox), withoutWorkersGauge, with(conditions{handlerTime: 22 * time.Second}), 35, ""},
	{"a restart of all replicas", consumers, nil, restart, 15, ""},
	{"a failed scrape after an old dead letter", only(inbox), send("malformed", ""), failScrapes, 15, ""},
	{"a short outage of the database", everything, nil, briefly(conditions{databaseErr: errBroken}), 15, ""},
	{"a short outage of the broker", only(inbox, relay), nil, briefly(conditions{brokerErr: errBroken}), 15, ""},
	{"a short outage of the provider", only(endpoint), nil, briefly(conditions{status: http.StatusBadGateway}), 15, ""},
	{"a failover and its failback", only(endpoint), nil, repeat(2, 9*time.Minute, briefly(conditions{databaseErr: errBroken})), 20, ""},
	{"two failures of a quiet endpoint", only(endpoint), failOnce, repeat(2, 4*time.Minute, sell(1)), 15, ""},
	{"a backlog of ten minutes", consumers, nil, sell(280), 40, ""},
	{"messages without a time", only(inbox), nil, with(conditions{sentAt: fixed(time.Time{})}), 25, ""},
	{"a counter in place of a time", only(inbox), nil, with(conditions{sentAt: fixed(time.UnixMilli(4711))}), 25, ""},
	{"a producer's clock is behind", only(inbox), nil, with(conditions{sentAt: ago(3 * time.Minute)}), 25, ""},
	{"a producer's clock is ahead", only(inbox), nil, with(conditions{sentAt: ago(-3 * time.Minute)}), 25, ""},
	{"messages that were postponed for an hour", only(inbox), nil, with(conditions{sentAt: ago(time.Hour), redelivered: true}), 25, ""},
	{"a redrive of old dead letters", only(inbox), nil, redrive, 30, ""},
	{"a long replay", only(inbox), nil, with(conditions{id: replayed, databaseDelay: handlerTime}), 15, ""},
	{"a replay under a shared guard", only(sharedGuard), nil, with(conditions{id: replayed}), 10, ""},
	{"a short outage beside a postponed message", only(inbox), send("postponed"), briefly(conditions{databaseErr: errBroken}), 15, ""},
	{"declined cards", only(endpoint), nil, with(conditions{status: http.StatusPaymentRequired}), 15, ""},
	{"declined cards as errors", only(endpoint), nil, with(conditions{handlerErr: errBroken}), 15, ""},
	{"one replica can't read the outbox", only(relay), nil, with(conditions{unreadableBy: "a"}), 15, ""},

	{"all replicas are gone", only(guarded), nil, func(s *shop) { s.stop("a", "b") }, 15, "IdemConsumerGone"},
	{"a crash loop", only(inbox), nil, crashLoop(11, scrapeEvery), 15, "IdemConsumerGone"},
	{"a slow crash loop", only(inbox), nil, crashLoop(5, 2*time.Minute), 15, "IdemConsumerGone"},
	{"the context of Run has ended", only(inbox), nil, endContexts, 15, "IdemConsumerGone"},
	{"the first dead letter", only(inbox), nil, send("malformed"), 2, "IdemMessagesRejected"},
	{"a dead letter without a destination", only(part{"", inbox.start}), nil, send("malformed"), 2, "IdemMessagesRejected"},
	{"a dead letter and no id after a restart", only(inbox), restartAlone, restartAlone, 2, "IdemMessagesRejected IdemMessagesWithoutID"},
	{"one message fails forever", only(inbox), nil, send("transient"), 15, "IdemMessageKeepsFailing"},
	{"the dead-letter queue is deleted", only(inbox), with(conditions{rejectErr: errBroken}), send("malformed"), 15, "IdemMessageKeepsFailing"},
	{"the consumer falls behind", only(inbox), nil, with(conditions{handlerTime: time.Minute}), 45, "IdemWorkersBusy"},
	{"the consumer falls behind with idle workers", only(inbox), nil, oneSlowPartition, 40, "IdemConsumerBehind"},
	{"one handler hangs", only(inbox), nil, send("hangs"), 15, "IdemHandlerHangs"},
	{"all handlers hang", only(inbox), nil, with(conditions{handlerTime: time.Hour}), 15, "IdemHandlerHangs IdemReceiverStuck"},
	{"a loop's handlers hang", only(ownLoop), nil, with(conditions{handlerTime: time.Hour}), 15, "IdemStuck"},
	{"a message comes again after its lease", only(ownLoop), send("hangs"), send("hangs", "hangs"), 15, "IdemLeaseExpired"},
	{"a guard's provider is down", only(guarded), nil, with(conditions{handlerErr: idem.Transient(errBroken)}), 15, "IdemStuck IdemMessagesFail IdemMessageKeepsFailing"},
	{"the database is down for one of two consumers", only(inbox, guarded), nil, with(conditions{databaseErr: errBroken}), 15, "IdemReceiverStuck IdemMessagesFail IdemMessageKeepsFailing"},
	{"the database is down for the rest", only(sharedGuard, endpoint, relay), nil, with(conditions{databaseErr: errBroken}), 7, "IdemStoreDown IdemRequestsUnclear IdemOutboxUnreadable"},
	{"the broker is down", only(inbox, relay), nil, with(conditions{brokerErr: errBroken}), 7, "IdemNotConsuming IdemOutboxDelayed"},
	{"the broker refuses events", only(relay), nil, briefly(conditions{brokerErr: idemoutbox.Permanent(errBroken)}), 7, "IdemOutboxParked IdemOutboxDelayed"},
	{"no id under an inbox", only(inbox), nil, send(""), 2, "IdemMessagesWithoutID"},
	{"no id in a loop", only(ownLoop), nil, send(""), 2, "IdemMessagesWithoutID"},
	{"a flood of ids", only(ownLoop), nil, repeat(6, scrapeEvery, sell(400)), 2, "IdemMemoryFull"},
	{"a constant id", only(guarded), nil, with(conditions{id: func(int) string { return "order" }}), 15, "IdemWindowNearlyTooShort"},
	{"an endpoint answers 500", only(endpoint), nil, with(conditions{status: http.StatusInternalServerError}), 15, "IdemRequestsFail"},
	{"an endpoint answers 409", only(endpoint), nil, with(conditions{id: func(int) string { return "hangs" }}), 15, "IdemRequestsFail"},
	{"an endpoint answers 422", only(endpoint), nil, with(conditions{id: func(n int) string { return "key/" + strconv.Itoa(n) }}), 15, "IdemRequestsFail"},
	{"clients give up", only(endpoint), nil, with(conditions{databaseDelay: time.Minute, clientTimeout: time.Second}), 15, "IdemRequestsFail"},
	{"a commit's outcome is unknown", only(endpoint), nil, briefly(conditions{databaseErr: idemstore.ErrUnknown}), 2, "IdemRequestsUnclear"},
}

func only(parts ...part) []part { return parts }

func replayed(n int) string { return strconv.Itoa(n%140 + 1) }

type step func(*shop)

func with(c conditions) step { return func(s *shop) { s.set(c) } }

func briefly(c conditions) step {
	return func(s *shop) {
		s.set(c)
		s.pass(45 * time.Second)
		s.set(conditions{})
	}
}

func send(ids ...string) step {
	return func(s *shop) {
		for _, id := range ids {
			s.send(id)
		}
	}
}

// withoutWorkersGauge makes the replica b look like one with an earlier idemotel.
func withoutWorkersGauge(s *shop) {
	metrics := s.replicas["b"].metrics
	s.replicas["b"].metrics = func() string { return strings.ReplaceAll(metrics(), "idem_receiver_workers", "unknown") }
}

func sell(n int) step { return func(s *shop) { s.sell(n) } }

// failOnce leaves one replica without traffic, whose handler answers 500.
func failOnce(s *shop) {
	s.stop("b")
	s.set(conditions{idle: true, status: http.StatusInternalServerError})
	s.sell(1)
}

// oneSlowPartition keeps one worker busy. It handles a quarter of the orders, and so falls 45 seconds
// further behind each minute.
func oneSlowPartition(s *shop) {
	s.stop("b")
	s.set(conditions{group: "partition 0", handlerTime: 4 * orderEvery})
}

// redrive sends a backlog of messages that have kept their timestamps, as dead letters do on RabbitMQ.
func redrive(s *shop) {
	s.set(conditions{sentAt: ago(48 * time.Hour)})
	s.sell(280)
	s.set(conditions{})
}

func deploy(s *shop) {
	for _, old := range []string{"a", "b"} {
		s.start("new-" + old)
		s.sell(6) // so that its first scrape has running handlers, and no result
		s.pass(time.Minute)
		s.stop(old)
	}
}

func restart(s *shop) {
	s.stop("a", "b")
	s.pass(time.Minute)
	s.start("a")
	s.start("b")
}

// restartAlone leaves one new process at the address a, which gets one malformed message and one without an id.
func restartAlone(s *shop) {
	for address := range s.replicas {
		s.stop(address)
	}
	s.start("a")
	s.send("malformed")
	s.send("")
	s.replicas["a"].unreachable = true // until both are counted
	s.pass(scrapeEvery)
	s.replicas["a"].unreachable = false
}

func crashLoop(times int, uptime time.Duration) step { return repeat(times, uptime, restart) }

func repeat(times int, pause time.Duration, do step) step {
	return func(s *shop) {
		for range times {
			do(s)
			s.pass(pause)
		}
	}
}

func endContexts(s *shop) {
	for _, r := range s.replicas {
		r.cancel()
	}
}

func failScrapes(s *shop) {
	for _, r := range s.replicas {
		r.unreachable = true
		s.pass(2 * scrapeEvery)
		r.unreachable = false
	}
}

func TestAlerts(t *testing.T) {
	// make test, with -short, and the slow tier play all days. The race detector makes scrapes slow, so its tier
	// gets only the first days, which have every part and a deploy.
	play(t, testkit.ByTier(days, days[:4], days), (*samples).check)
}

func TestAlertsWithOneLateSampleAMinute(t *testing.T) {
	play(t, []day{
		{"a short outage", only(inbox, endpoint), nil, briefly(conditions{databaseErr: errBroken}), 10, ""},
		{"a long replay", only(inbox), nil, with(conditions{id: replayed, databaseDelay: handlerTime}), 15, ""},
		{"the database is down", only(inbox, endpoint), nil, with(conditions{databaseErr: errBroken}), 10, "IdemMessagesFail IdemRequestsUnclear"},
		{"the consumer falls behind with idle workers", only(inbox), nil, oneSlowPartition, 40, "IdemConsumerBehind"},
	}, (*samples).checkPushed)
}

func TestAQueueWithBackdatedMessagesCanBeLeftOut(t *testing.T) {
	rules := readDoc(t, "../../docs/alerts.yaml")
	advised := findAll(t, `# .*(idem_message_age_seconds_bucket{.*})`, rules)[0]
	rules = strings.Replace(rules, "idem_message_age_seconds_bucket[", advised+"[", 1)
	backdated := with(conditions{sentAt: ago(time.Hour)})
	play(t, []day{
		{"that queue", only(part{"orders", inbox.start}), nil, backdated, 25, ""},
		{"another queue", only(inbox), nil, backdated, 25, "IdemConsumerBehind"},
	}, func(s *samples, t *testing.T, queries ...query) { s.checkRules(t, rules, time.Minute, queries) })
}

func TestEachRangeHoldsTwoSamplesEvenIfTheNewestIsLate(t *testing.T) {
	for _, text := range findAll(t, `\[(\w+[ms])]`, readDoc(t, "../../docs/alerts.yaml")) {
		length, err := time.ParseDuration(text)
		require.NoError(t, err)
		require.GreaterOrEqual(t, length, 3*time.Minute)
	}
}

func play(t *testing.T, days []day, check func(*samples, *testing.T, ...query)) {
	const warmUp = 12 * time.Minute
	for _, d := range days {
		t.Run(d.name, func(t *testing.T) {
			var s *shop
			end := warmUp + time.Duration(d.minutes)*time.Minute
			synctest.Test(t, func(t *testing.T) {
				s = openShop(t, d.parts)
				if d.before != nil {
					d.before(s)
				}
				s.pass(warmUp)
				d.happens(s)
				s.pass(end - s.samples.latest())
			})
			t.Parallel() // only now, since the meter provider is global
			queries := []query{fired(warmUp, end, strings.Fields(d.alerts))}
			if d.before == nil {
				queries = append(queries, fired(0, warmUp-scrapeEvery, nil))
			}
			check(&s.samples, t, queries...)
		})
	}
}

// fired expects that just these alerts fire between two times.
func fired(from, to time.Duration, alerts []string) query {
	q := query{expr: fmt.Sprintf(`group by (alertname) (last_over_time(ALERTS{alertstate="firing"}[%v]))`, to-from), at: to}
	for _, alert := range alerts {
		q.labels = append(q.labels, fmt.Sprintf("{alertname=%q}", alert))
	}
	return q
}

func TestEachAlertHasADay(t *testing.T) {
	var tested []string
	for _, d := range days {
		tested = append(tested, strings.Fields(d.alerts)...)
	}
	require.Subset(t, tested, findAll(t, `alert: (\w+)`, readDoc(t, "../../docs/alerts.yaml")))
}

func TestDashboard(t *testing.T) {
	var s *shop
	synctest.Test(t, func(t *testing.T) {
		s = openShop(t, append(only(router), everything...))
		s.stop("b") // or it might take over the outbox in the outage, and rate() misses the first events of a new series
		s.pass(time.Minute)
		s.send("malformed")
		s.set(conditions{brokerErr: errBroken})
		s.pass(4 * time.Minute)
		s.set(conditions{})
		s.pass(3 * time.Minute)
	})
	panels, end := dashboardQueries(t), s.samples.latest()
	holds := func(format, expr string) query {
		return query{"group(" + fmt.Sprintf(format, expr) + ")", end, []string{"{}"}}
	}
	queries := []query{
		holds("count(%s == 1) == 5", panels["Returned and rejected, last 10 minutes"][0]), // four consumers and the endpoint
		holds("%s > 200", panels["Time from Enqueue to the broker"][1]),
		holds("count(%s > 0) == 3", panels["Share of busy workers"][0]), // without the router
	}
	for _, exprs := range panels {
		for _, expr := range exprs {
			queries = append(queries, holds("%s", expr)) // it has data
		}
	}
	s.samples.check(t, queries...)
}
