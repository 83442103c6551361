//go:build slow

package soak

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/redisstore"
	"github.com/idem-go/idem/internal/testkit"
)

var killers = []string{"17", "18", "150"}

func dialRabbitMQ() (*amqp.Connection, error) { return amqp.Dial(testkit.RabbitMQ.URL()) }

// Of 200 messages 3 kill their process, which a supervisor restarts. The bound on crashes needs a
// machine on which Redis answers within two seconds.
func TestSoakQuarantineEndsACrashLoop(t *testing.T) {
	const messages = 200
	conn, err := dialRabbitMQ()
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	ch, err := conn.Channel()
	require.NoError(t, err)
	queue := testkit.Name()
	require.NoError(t, idemamqp.DeclareQueue(conn, queue))
	t.Cleanup(func() {
		_, _ = ch.QueueDelete(queue, false, false, false)
		_, _ = ch.QueueDelete(queue+".dead", false, false, false)
	})
	for i := range messages {
		require.NoError(t, ch.PublishWithContext(t.Context(), "", queue, false, false, amqp.Publishing{MessageId: strconv.Itoa(i)}))
	}

	s := &supervisor{t: t, queue: queue, handled: make(map[string]bool)}
	crashes := 0
	for s.runUntil(killers, func() bool {
		dead, err := ch.QueueDeclarePassive(queue+".dead", true, false, false, false, nil)
		require.NoError(t, err)
		return len(s.handled)+dead.Messages >= messages
	}) {
		crashes++
		require.LessOrEqual(t, crashes, 4*len(killers))
	}
	assert.Len(t, s.handled, messages-len(killers))

	var redriven []string
	_, err = idemamqp.NewDeadLetters(dialRabbitMQ, queue+".dead", queue).Redrive(t.Context(), idemdlq.Filter{}, func(l idemdlq.Letter) {
		redriven = append(redriven, l.MessageID)
	})
	require.NoError(t, err)
	require.ElementsMatch(t, killers, redriven)
	require.False(t, s.runUntil(nil, func() bool { return len(s.handled) == messages }))
	t.Logf("%d crashes", crashes)
}

type supervisor struct {
	t       *testing.T
	queue   string
	handled map[string]bool
}

// runUntil runs a process that dies of the given messages, until it does or done reports true.
func (s *supervisor) runUntil(fatal []string, done func() bool) (crashed bool) {
	ctx, kill := context.WithTimeout(s.t.Context(), 2*time.Minute)
	defer kill()
	cmd := exec.CommandContext(ctx, os.Args[0], "-test.run=^TestQuarantinedProcess$")
	cmd.Env = append(os.Environ(), "QUARANTINED_QUEUE="+s.queue, "FATAL_IDS="+strings.Join(fatal, " "))
	stdout, err := cmd.StdoutPipe()
	require.NoError(s.t, err)
	require.NoError(s.t, cmd.Start())
	lines := make(chan string)
	go func() {
		defer close(lines)
		for scanner := bufio.NewScanner(stdout); scanner.Scan(); {
			lines <- scanner.Text()
		}
	}()
	for {
		select {
		case line, open := <-lines:
			if !open {
				_ = cmd.Wait() // it was killed
				require.NotErrorIs(s.t, ctx.Err(), context.DeadlineExceeded, "%d messages are handled", len(s.handled))
				return ctx.Err() == nil
			}
			id, ok := strings.CutPrefix(line, "handled ")
			require.True(s.t, ok, line)
			s.handled[id] = true
		case <-time.After(500 * time.Millisecond):
			if done() {
				kill()
			}
		}
	}
}

// TestQuarantinedProcess is the consumer that a supervisor starts.
func TestQuarantinedProcess(t *testing.T) {
	queue, fatal := os.Getenv("QUARANTINED_QUEUE"), strings.Fields(os.Getenv("FATAL_IDS"))
	if queue == "" {
		t.Skip("it runs as a child of TestSoakQuarantineEndsACrashLoop")
	}
	options, err := redis.ParseURL(testkit.Redis.URL())
	require.NoError(t, err)
	self, err := os.FindProcess(os.Getpid())
	require.NoError(t, err)
	handle := func(ctx context.Context, d *idemamqp.Delivery) error {
		sleep(ctx, 10*time.Millisecond) // so that others run beside a killer
		if slices.Contains(fatal, d.Msg().MessageId) {
			_ = self.Kill()
			select {}
		}
		_, err := fmt.Println("handled", d.Msg().MessageId)
		return err
	}
	r := &idemamqp.Receiver{
		Handle:      idemstore.Quarantine(redisstore.New(redis.NewClient(options)), queue, handle, idemstore.WithQuarantineLease(time.Second)),
		MaxAttempts: 1,
		Timeout:     10 * time.Second,
	}
	require.NoError(t, idemamqp.Run(t.Context(), dialRabbitMQ, queue, r, 8, idemamqp.WithDeclare()))
}
