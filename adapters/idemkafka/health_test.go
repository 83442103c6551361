package idemkafka

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/idem-go/idem/internal/testkit"
)

var withSASL = []kfake.Opt{kfake.EnableSASL(), kfake.Superuser("PLAIN", "billing", "secret")}

func password(text string) kgo.Opt {
	return kgo.SASL(plain.Auth{User: "billing", Pass: text}.AsMechanism())
}

// misconfiguration is a set-up that can't work, and what has to be said about it.
type misconfiguration struct {
	want    string
	cluster []kfake.Opt
	prepare func(*cluster) []kgo.Opt
}

func only(opts ...kgo.Opt) func(*cluster) []kgo.Opt {
	return func(*cluster) []kgo.Opt { return opts }
}

func TestWhatOnlyAPersonCanMendEndsRun(t *testing.T) {
	simulateEach(t, map[string]misconfiguration{
		"password": {"SASL_AUTHENTICATION_FAILED", withSASL, func(c *cluster) []kgo.Opt {
			// kfake would only close the connection, where a broker responds.
			c.ControlKey(int16(kmsg.SASLAuthenticate), func(req kmsg.Request) (kmsg.Response, error, bool) {
				c.KeepControl()
				resp := req.ResponseKind().(*kmsg.SASLAuthenticateResponse)
				resp.ErrorCode = kerr.SaslAuthenticationFailed.Code
				return resp, nil, true
			})
			return []kgo.Opt{password("wrong")}
		}},
		"session timeout": {"INVALID_SESSION_TIMEOUT", nil, only(kgo.SessionTimeout(time.Hour))},
		"no commit":       {"no prior committed offset", nil, only(kgo.ConsumeStartOffset(kgo.NewOffset().AtCommitted()))},
		"commit before the log": {"OFFSET_OUT_OF_RANGE", nil, func(c *cluster) []kgo.Opt {
			c.produce(0, "", ids("", 10)...)
			m := c.join()
			require.NoError(c.t, m.next().Ack(c.t.Context()))
			m.client.Close()
			require.NoError(c.t, c.DeleteRecords(topic, 0, 5))
			return []kgo.Opt{kgo.ConsumeResetOffset(kgo.NoResetOffset())}
		}},
	}, func(t *testing.T, tt misconfiguration) {
		c, log := newCluster(t, 1, tt.cluster...), &testkit.Log{}
		ctx, cancel := context.WithTimeout(t.Context(), testkit.Patience)
		defer cancel()
		require.ErrorContains(t, Run(ctx, c.opts(tt.prepare(c)...), &Receiver{Handle: succeed, Logger: warnings(log)}, 1), tt.want)
		assert.LessOrEqual(t, strings.Count(log.String(), "\n"), 2)
	})
}

func TestWhatMayPassIsLoggedAndShowsInTheStatus(t *testing.T) {
	simulateEach(t, map[string]misconfiguration{
		"no SASL":                        {"SASL", withSASL, only()},
		"password refused by hanging up": {"credentials", withSASL, only(password("wrong"))},
		"misspelt topic":                 {"UNKNOWN_TOPIC_OR_PARTITION", nil, only(kgo.ConsumeTopics("odrers"))},
		"pattern":                        {"no topic matches", nil, only(kgo.ConsumeRegex(), kgo.ConsumeTopics("odrers.*"))},
		"closed port": {"connection refused", nil, only(kgo.Dialer(func(context.Context, string, string) (net.Conn, error) {
			return nil, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
		}))},
		"hanging brokers": {"no broker has responded", nil, func(c *cluster) []kgo.Opt {
			wires := &wires{c: c}
			wires.hang()
			return []kgo.Opt{wires.dialer()}
		}},
		"unreachable leader": {"the leader of orders/0", nil, func(c *cluster) []kgo.Opt {
			wires, coordinator := &wires{c: c}, c.CoordinatorFor(group)
			leader := (coordinator + 1) % 3
			require.NoError(c.t, c.MoveTopicPartition(topic, 0, leader))
			wires.cut(c.ListenAddrs()[leader])
			return []kgo.Opt{wires.dialer(), kgo.SeedBrokers(c.ListenAddrs()[coordinator])}
		}},
		"full group": {"GROUP_MAX_SIZE_REACHED", nil, func(c *cluster) []kgo.Opt {
			c.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.JoinGroup}, TopLevel: true, Err: kerr.GroupMaxSizeReached, Count: -1})
			return nil
		}},
	}, func(t *testing.T, tt misconfiguration) {
		c, log, r := newCluster(t, 1, tt.cluster...), &testkit.Log{}, &Receiver{Handle: succeed}
		c.joinWith(tt.prepare(c), WithLogger(warnings(log))).consume(r)
		testkit.Eventually(t, "the fault is to be reported", func() bool {
			status := r.Status()
			return !status.Consuming && strings.Contains(fmt.Sprint(status.LastError), tt.want) && log.String() != ""
		})
		assert.Equal(t, 1, strings.Count(log.String(), "\n"))
	})
}

func TestRunIsNeverConsumingWithoutABroker(t *testing.T) {
	t.Parallel()
	opts := []kgo.Opt{kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic), kgo.Dialer(func(context.Context, string, string) (net.Conn, error) {
		return nil, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
	})}
	waitsForARecord := func(s *Source) bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.changed != nil
	}
	for range 100 { // the start is over in a moment
		deadline := time.Now().Add(testkit.Patience)
		r, source := &Receiver{Handle: succeed, Logger: slog.New(slog.DiscardHandler)}, make(chan *Source, 1)
		stop := testkit.Start(t, func(ctx context.Context) error { return Run(ctx, opts, r, 1, func(s *Source) { source <- s }) })
		for s := testkit.Receive(t, "Run is to make its source", source); !waitsForARecord(s); {
			require.False(t, r.Status().Consuming)
			require.True(t, time.Now().Before(deadline), "Run is to wait for a record")
		}
		require.NoError(t, stop())
	}
}

func TestARunThatEndsAtOnceLeavesNoLinkDown(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, r := newCluster(t, 1), &Receiver{Handle: succeed}
		c.produce(0, "", "a")
		ended, end := context.WithCancel(t.Context())
		end()
		require.NoError(t, Run(ended, c.opts(), r, 1))
		c.run(c.opts(), r)
		c.waitForCommit(0, 1)
		assert.True(t, r.Status().Consuming)
	})
}

func TestRunIsNotConsumingWhileItDrainsAfterAFatalError(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, source := newCluster(t, 1), make(chan *Source, 1)
		c.produce(0, "", "a")
		finished, finish := context.WithCancel(t.Context())
		defer finish()
		r := &Receiver{Drain: time.Hour, Logger: slog.New(slog.DiscardHandler), Handle: func(context.Context, *Delivery) error {
			<-finished.Done()
			return nil
		}}
		stop := testkit.Start(t, func(ctx context.Context) error { return Run(ctx, c.opts(), r, 2, func(s *Source) { source <- s }) })
		testkit.Eventually(t, "the handler is to run", func() bool { s := r.Status(); return s.Running == 1 && s.Consuming })
		(<-source).report(topic, 0, kerr.TopicAuthorizationFailed)
		testkit.Eventually(t, "the error is to show", func() bool { s := r.Status(); return s.Running == 1 && !s.Consuming })
		finish()
		require.ErrorIs(t, stop(), kerr.TopicAuthorizationFailed)
	})
}

func TestOneMissingTopicOfTwoIsOnlyLogged(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, log := newCluster(t, 1), &testkit.Log{}
		r := &Receiver{Handle: succeed, Logger: warnings(log)}
		c.run(c.opts(kgo.ConsumeTopics(topic, "refunds")), r)
		testkit.Eventually(t, "a warning is to be logged", func() bool { return strings.Contains(log.String(), "UNKNOWN_TOPIC") && r.Status().Consuming })
		assert.NoError(t, r.Status().LastError)
	})
}

func TestAQuotaIsNoOutage(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, log := newCluster(t, 1), &testkit.Log{}
		r := &Receiver{Handle: succeed, Logger: warnings(log)}
		wires := &wires{c: c}
		c.produce(0, "", "a")
		m := c.joinWith([]kgo.Opt{wires.dialer()}, WithLogger(warnings(log)))
		m.consume(r)
		c.waitForCommit(0, 1) // Status can't tell: a Consume counts as consuming until its first Next has made the link
		hooks{m.Source}.OnBrokerThrottle(kgo.BrokerMetadata{}, 20*time.Second, true)
		defer wires.hang()() // as a broker mutes the connection
		log.Await(t, "consumer_byte_rate")
		assert.True(t, r.Status().Consuming)
		testkit.Eventually(t, "a broker that hangs for longer is to be an outage", func() bool { return !r.Status().Consuming })
	})
}

func TestAMemberWithoutPartitionsIsHealthy(t *testing.T) {
	simulateEach(t, map[string][]kgo.Opt{"classic": nil, "server side": {kgo.ServerSideBalancer()}}, func(t *testing.T, opts []kgo.Opt) {
		c := newCluster(t, 1)
		for range 2 {
			m, r := c.joinWith(opts), &Receiver{Handle: succeed}
			m.consume(r)
			testkit.Eventually(t, "the member is to be ready", func() bool { return r.Status().Consuming && m.isMember() })
			require.NoError(t, m.probe(t.Context()))
		}
	})
}

func TestAMissingDeadLetterTopicIsLoggedBeforeItIsNeeded(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, log := newCluster(t, 1), &testkit.Log{}
		r := &Receiver{Handle: succeed, Logger: warnings(log)}
		c.run(c.opts(), r, WithDeadLetterTopic("odrers.dead"))
		testkit.Eventually(t, "a warning is to be logged", func() bool { return strings.Contains(log.String(), "topic=odrers.dead") && r.Status().Consuming })
	})
}

func TestWhatCanLoseDeadLettersIsLogged(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, log := newCluster(t, 1), &testkit.Log{}
		require.NoError(t, c.CreateTopic("latest", 1, map[string]string{"cleanup.policy": "compact"}))
		c.join(WithDeadLetterTopic(dead), WithLogger(warnings(log))).checkDeadLetterTopic()
		assert.Empty(t, log.String())
		leaderOnly := []kgo.Opt{kgo.RequiredAcks(kgo.LeaderAck()), kgo.DisableIdempotentWrite()}
		c.joinWith(leaderOnly, WithDeadLetterTopic("latest"), WithLogger(warnings(log))).checkDeadLetterTopic()
		assert.Contains(t, log.String(), "is compacted")
		assert.Contains(t, log.String(), "kgo.AllISRAcks")
	})
}

func TestProbesDialNoFurtherBrokers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const brokers = 24
		c := newCluster(t, 1, kfake.NumBrokers(brokers))
		c.produce(0, "", "a")
		var dials atomic.Int64
		m := c.joinWith([]kgo.Opt{kgo.Dialer(func(ctx context.Context, network, address string) (net.Conn, error) {
			dials.Add(1)
			return c.dial(ctx, network, address)
		})})
		require.NoError(t, m.next().Ack(t.Context()))
		dials.Store(0)
		for range brokers {
			require.NoError(t, m.probe(t.Context()))
		}
		assert.Less(t, dials.Load(), int64(brokers/4), "a few may be for the client's own requests")
	})
}

func TestALoginThatHasWorkedIsRetried(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, log, runs := newCluster(t, 1, withSASL...), &testkit.Log{}, runs{}
		c.producer = c.client(password("secret"), kgo.DefaultProduceTopic(topic))
		c.produce(0, "", "before")
		wires, r := &wires{c: c}, &Receiver{Handle: runs.handle}
		m := c.joinWith([]kgo.Opt{password("secret"), wires.dialer()}, WithLogger(warnings(log)))
		m.consume(r)
		c.waitForCommit(0, 1)

		var recovered atomic.Bool
		c.ControlKey(int16(kmsg.SASLAuthenticate), func(req kmsg.Request) (kmsg.Response, error, bool) {
			c.KeepControl()
			resp := req.ResponseKind().(*kmsg.SASLAuthenticateResponse)
			resp.ErrorCode, resp.ErrorMessage = kerr.SaslAuthenticationFailed.Code, new("Too many connects")
			return resp, nil, !recovered.Load()
		})
		wires.cut()
		testkit.Eventually(t, "the refusal is to be reported", func() bool {
			return m.failed() || strings.Contains(fmt.Sprint(r.Status().LastError), "Too many connects") && log.String() != ""
		})
		probes := monitor{source: m.Source}
		for range fatalProbes {
			probes.probeFailed(r.Status().LastError, false)
		}
		require.False(t, m.failed())
		recovered.Store(true)
		c.produce(0, "", "after")
		c.waitForCommit(0, 2)
		assert.Equal(t, []string{"before", "after"}, runs.Items())
	})
}

func TestRunStopsWhileTheBrokersHang(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, log := newCluster(t, 1), &testkit.Log{}
		c.produce(0, "", "a")
		wires := &wires{c: c}
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		r := &Receiver{Logger: warnings(log), Handle: func(context.Context, *Delivery) error {
			wires.hang()
			stop()
			return nil
		}}
		done := make(chan error, 1)
		go func() {
			opts := c.opts(wires.dialer(), kgo.RequestTimeoutOverhead(2*testkit.Patience))
			done <- Run(ctx, opts, r, 1, func(s *Source) { s.closeTimeout = 100 * time.Millisecond })
		}()
		require.NoError(t, testkit.Receive(t, "Run is to return", done))
		assert.Contains(t, log.String(), "commit", "the lost ack is logged")
	})
}
