package idemredis

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/idemid"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/adapter/deploytest"
	"github.com/idem-go/idem/internal/testkit"
)

func TestConsumer(t *testing.T) {
	t.Parallel()
	idemtest.TestConsumer(t, newConsumer)
}

func TestPoison(t *testing.T) {
	t.Parallel()
	idemtest.TestPoison(t, newConsumer)
}

func TestRun(t *testing.T) {
	t.Parallel()
	idemtest.TestRun(t, func(t testing.TB) idemtest.Consumer[*Delivery] { return newScene(t).consumer(long) })
}

func TestRollingDeploy(t *testing.T) {
	t.Parallel()
	s := newScene(t)
	deploytest.Check(t, deploytest.Queue[*Delivery]{
		Publish: func(id string) { s.add("event_id", id) },
		Run: func(ctx context.Context, r *Receiver) error {
			return Run(ctx, s.rdb, s.stream, "billing", r, 16, WithIDFrom(idemid.Header("event_id")), WithDeadLetterStream(s.dead()),
				func(src *source) { src.minIdle = long })
		},
		Remaining: func() int { return len(s.pending()) },
	})
}

// hurried is an Option with which a failed entry comes again soon. It leaves minIdle alone, since a
// short one would pass whenever the machine stalls.
func hurried(src *source) { src.failedIdle, src.tick = src.minIdle-short/3, short/10 }

// newConsumer has the default minIdle, after which an entry comes whose response an outage has lost.
func newConsumer(t testing.TB) idemtest.Consumer[*Delivery] {
	return newScene(t).consumer(30 * time.Second)
}

func (s *scene) consumer(minIdle time.Duration) idemtest.Consumer[*Delivery] {
	proxy, remote := s.byProxy()
	publish := func(_ testing.TB, ids ...string) { s.publish(ids...) }
	return idemtest.Consumer[*Delivery]{
		Publish:        publish,
		PublishInOrder: publish,
		Run: func(ctx context.Context, r *Receiver, workers int) error {
			return Run(ctx, remote.rdb, s.stream, "billing", r, workers, WithID(Field("order")), WithDeadLetterStream(s.dead()),
				func(src *source) { src.minIdle = minIdle }, hurried)
		},
		ShortenDeadline: func(t testing.TB) time.Duration { testkit.Slow(t); minIdle = roomy; return minIdle },
		Undelivered:     func(testing.TB) int { return s.length(s.stream) - len(s.pending()) },
		Freeze:          func(t testing.TB) func() { testkit.Long(t); proxy.Freeze(); return proxy.Restore },
		Remaining:       func(testing.TB) int { return len(s.pending()) },
		DeadLetters:     func(testing.TB) []string { return s.deadLetters() },
		Disconnect:      func(testing.TB) func() { proxy.Refuse(); return proxy.Restore },
		Misconfigure:    func(t testing.TB) { require.NoError(t, s.rdb.Del(t.Context(), s.stream).Err()) },
	}
}

func TestPublisher(t *testing.T) {
	t.Parallel()
	idemtest.TestPublisher(t, func(t *testing.T) idemtest.PublisherSetup {
		s := newScene(t)
		proxy, remote := s.byProxy()
		setup := s.publisherSetup(NewPublisher(remote.rdb))
		setup.Outage = func() func() { proxy.Refuse(); return proxy.Restore }
		return setup
	})
}

func (s *scene) publisherSetup(p *Publisher) idemtest.PublisherSetup {
	src := s.source(long)
	WithOutboxID()(src)
	return idemtest.PublisherSetup{
		Publisher: p,
		Topic:     s.stream,
		Receive: func(ctx context.Context) (idemoutbox.Message, error) {
			d, err := src.next(ctx)
			if err != nil {
				return idemoutbox.Message{}, err
			}
			m := idemoutbox.Message{
				ID: s.idOf(d), Key: d.Header(idemoutbox.KeyHeader), Body: []byte(d.Header(BodyField)), Headers: map[string]string{},
			}
			for name := range d.Msg().Values {
				m.Headers[name] = d.Header(name)
			}
			return m, d.Ack(ctx)
		},
		Refused: func(m idemoutbox.Message) idemoutbox.Message {
			require.NoError(s, s.rdb.Set(s.Context(), s.dead(), "no stream", 0).Err())
			m.Topic = s.dead()
			return m
		},
	}
}

func TestPublishHook(t *testing.T) {
	s := newScene(t)
	idemtest.TestPublishHook(t,
		func(hook func(context.Context, idemoutbox.Message, *redis.XAddArgs) error) idemtest.PublisherSetup {
			return s.publisherSetup(NewPublisher(s.rdb).WithHook(hook))
		},
		func(out *redis.XAddArgs, name, value string) { out.Values = append(out.Values.([]string), name, value) })
}

func TestFullDestination(t *testing.T) {
	t.Parallel()
	server := newServer(t)
	server.start()
	s := server.scene()
	limitMemory := func(bytes string) { require.NoError(t, s.rdb.ConfigSet(t.Context(), "maxmemory", bytes).Err()) }
	limitMemory("1")
	idemtest.TestFullDestination(t, s.publisherSetup(NewPublisher(s.rdb)), func() { limitMemory("0") })
}

func TestDeadLetters(t *testing.T) {
	t.Parallel()
	for name, rules := range map[string][]string{
		"with the script": {"+xrange", "+xrevrange", "+xadd", "+xdel", "+exists", "+eval", "+evalsha"},
		"in two calls":    {"+xrange", "+xrevrange", "+xadd", "+xdel", "+exists"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			idemtest.TestDeadLetters(t, func(t testing.TB) idemtest.DeadLetterSetup[*Delivery] {
				return newScene(t).deadLetterSetup(rules)
			})
		})
	}
}

func TestRedrive(t *testing.T) {
	t.Parallel()
	idemtest.TestRedrive(t, func(t testing.TB) idemtest.DeadLetterSetup[*Delivery] {
		return newScene(t).deadLetterSetup([]string{"+@all"})
	})
}

// deadLetterSetup lists and redrives as a user with these ACL rules.
func (s *scene) deadLetterSetup(rules []string) idemtest.DeadLetterSetup[*Delivery] {
	require.NoError(s, s.rdb.XGroupCreate(s.Context(), s.stream, "shipping", "0").Err())
	runAs := func(group string) func(context.Context, *Receiver, int) error {
		return func(ctx context.Context, r *Receiver, workers int) error {
			return Run(ctx, s.rdb, s.stream, group, r, workers, WithDeadLetterStream(s.dead()), hurried)
		}
	}
	operator := s.asUser(rules...)
	return idemtest.DeadLetterSetup[*Delivery]{
		Publish: func(_ testing.TB, body string, headers map[string]string) {
			fields := []string{BodyField, body}
			for name, value := range headers {
				fields = append(fields, name, value)
			}
			s.add(fields...)
		},
		Run:      runAs("billing"),
		RunOther: runAs("shipping"),
		Body:     func(d *Delivery) string { return d.Header(BodyField) },
		Queue:    NewDeadLetters(operator, s.dead(), s.stream),
		Missing:  NewDeadLetters(operator, s.dead()+"-misspelt", s.stream),
		Count:    func(testing.TB) int { return s.length(s.dead()) },
		Fill: func(t testing.TB) func() {
			const lastPossibleID = "18446744073709551615-18446744073709551615"
			require.NoError(t, s.rdb.Do(t.Context(), "XADD", s.dead(), lastPossibleID, "a", "b").Err())
			return func() { require.NoError(t, s.rdb.Del(t.Context(), s.dead()).Err()) }
		},
		Unwritable: func(testing.TB) idemdlq.Queue {
			return NewDeadLetters(s.asUser(slices.Concat(rules, []string{"-xadd"})...), s.dead(), s.stream)
		},
		Addr: operator.Options().Addr,
		Via: func(t testing.TB, addr string) idemdlq.Queue {
			user := operator.Options()
			rdb := newClient(t, &redis.Options{Addr: addr, Username: user.Username, Password: user.Password, DB: user.DB})
			return NewDeadLetters(rdb, s.dead(), s.stream)
		},
	}
}
