package main

import (
	"fmt"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestCauses(t *testing.T) {
	for text, want := range map[string]cause{
		"attempt 10 failed: order order-17: no such customer ann.lee@example.com.": "order *: no such customer *.",
		"POST /orders/17/charge: status 503 after 1.5s":                            "POST /orders/*/charge: status 503 after *",
		"no row 0544e78a-abcd-83f2-ad71-1c05eaf5eb4f":                              "no row *",
		`{"status_code":402,"errorCode":"E17","id":"ch_1"}`:                        `{"status_code":402,"errorCode":"E17","id":"*"}`,
		"Error 1213 (40001), SQLSTATE 40P01, HTTP/1.1 429, code = -32601":          "Error 1213 (*), SQLSTATE 40P01, HTTP/1.1 429, code = -32601",
		"code 123456, can't decode 17":                                             "code *, can't decode *",
		"订单17不存在":                                                                  "订单*不存在",
		"no handler for shop.v1.OrderPaid at 127.0.0.1:80":                         "no handler for shop.*.OrderPaid at *:*",
		`no customer "ann"`:                                                        `no customer "ann"`,
	} {
		assert.Equal(t, want, causeOf(text))
	}
}

func FuzzCause(f *testing.F) {
	f.Add("order 17: status 503 \xff é")
	f.Add("no such customer")
	f.Fuzz(func(t *testing.T, text string) {
		got := causeOf("attempt 1 failed: " + text)
		assert.Equal(t, got, causeOf("attempt 20 failed: "+text))
		assert.LessOrEqual(t, len(got), len(text))
		if !strings.ContainsAny(text, "0123456789@") {
			assert.Equal(t, cause(text), got)
		}
	})
}

func FuzzMoment(f *testing.F) {
	for _, text := range []string{"7d", "65535d", "200000d", "-1d", "-5m", "90m", "d", "2027-01-04T09:00:00+01:00"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		var m moment
		assert.Equal(t, m.Set(text) == nil, m.isSet())
		assert.False(t, m.isAge && m.at.After(time.Now()), "an age is in the past")
	})
}

// addAged adds a dead letter on Redis, where the oldest must come first.
func (q *queues) addAged(t *testing.T, id string, age time.Duration) {
	require.NoError(t, dialRedis(t).XAdd(t.Context(), &redis.XAddArgs{
		Stream: q.dead, ID: fmt.Sprint(time.Now().Add(-age).UnixMilli()),
		Values: []string{"idem-read-id", id, "idem-origin", q.origin + "/billing@1-0", "idem-error", errorOfOrder(id)},
	}).Err())
}

func TestFilters(t *testing.T) {
	t.Parallel()
	q := newRedisStreams(t)
	for i, age := range []time.Duration{35 * day, 3 * day, 2 * time.Hour, time.Minute} {
		q.addAged(t, fmt.Sprint("m", i+1), age)
	}
	require.Regexp(t, `^CAUSE +COUNT +OLDEST +NEWEST +ERROR\n\w{8} +2 +35d +\dm\d+s +order \*: no such customer \*\n`, q.run(t, 0, "dlq", "stats", q.dead).stdout)
	causes, letters := field(q.json(t, 0, "dlq", "stats", q.dead), "cause"), q.json(t, 0, q.list("--body")...)
	sums, times := field(letters, "sum"), field(letters, "time")
	for flags, want := range map[string]string{
		"--cause " + causes[0] + "\r":                    "m1 m4",
		"--cause " + causes[1] + " --cause " + causes[2]: "m2 m3",
		"--cause " + causes[0] + " --since 7d":           "m4",
		"--error 503":                                    "m2",
		"--before 90m --limit 2":                         "m1 m2",
		"--since " + times[1] + " --before " + times[3]:  "m2 m3",
		"--sum " + sums[2]:                               "m3",
	} {
		assert.Equal(t, strings.Fields(want), field(q.json(t, 0, q.list(strings.Split(flags, " ")...)...), "read_id"), flags)
	}
	for _, flags := range []string{"--error nope", "--before 40d", "--cause nope --cause " + causes[0], "--sum nope --sum " + sums[0], "--id m1 --id nope --limit 1"} {
		q.run(t, exitNotFound, q.discard("copy", strings.Fields(flags+" --yes")...)...)
	}
	q.run(t, exitNotFound, q.redrive("--cause", "nope", "--yes")...)
	require.Len(t, q.left(t), 4)
}

func TestALetterWithoutATimeIsNeitherOldNorNew(t *testing.T) {
	t.Parallel()
	q := newRabbitMQ(t)
	_, channel := dialRabbitMQ(t)
	publishConfirmed(t, channel, q.dead, amqp.Publishing{})
	q.reject("dated", "no such customer", "{}")
	require.Equal(t, []string{"1", "0"}, field(q.json(t, 0, "dlq", "stats", q.dead), "undated"))
	require.Equal(t, []string{"dated"}, field(q.json(t, 0, q.list("--since", "1h")...), "read_id"))
	require.Contains(t, q.run(t, exitNotFound, q.list("--before", "1h")...).stderr, "Left out 1 dead letter without a time")
}

func TestARepeatedFilterStopsOnlyADiscard(t *testing.T) {
	t.Parallel()
	q := newRedisStreams(t)
	q.addAged(t, "m1", time.Hour)
	for name, values := range map[string][2]string{
		"--error": {"refund", "customer"}, "--origin": {"other", q.origin}, "--since": {"1m", "1d"}, "--before": {"1d", "1m"},
	} {
		flags := []string{name, values[0], name, values[1]}
		want := fmt.Sprintf("%s is both %q and %q", name, values[0], values[1])
		require.Contains(t, q.run(t, exitUsage, q.discard("copy", append(flags, "--yes")...)...).stderr, want)
		listing := q.run(t, 0, q.list(flags...)...)
		require.Contains(t, listing.stderr, "Warning: "+want)
		require.Contains(t, listing.stdout, "m1")
	}
	q.run(t, 0, q.discard("copy", strings.Fields("--since 1d --since 1d --limit 2 --limit 1 --yes")...)...)
	require.Empty(t, q.left(t))
}

func TestTheTextOfACauseLeadsToItsID(t *testing.T) {
	t.Parallel()
	q := newRedisStreams(t)
	q.addAged(t, "m1", time.Hour)
	text := field(q.json(t, 0, "dlq", "stats", q.dead), "error")[0]
	for flag, hinted := range map[string]bool{
		"--error=" + text: true, "--cause=" + text: true, "--error=no ... customer": true, "--error=refund": false, "--cause=0123abcd": false,
	} {
		assert.Equal(t, hinted, strings.Contains(q.run(t, exitNotFound, q.list(flag)...).stderr, "first column to --cause"), flag)
	}
}
