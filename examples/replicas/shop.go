package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/idem-go/idem/internal/link"
	amqp "github.com/rabbitmq/amqp091-go"
)

const replicas = 3

var errMissing = errors.New("a server is MISSING; run scripts/services up")

// scenario is how many orders there are, and what goes wrong.
type scenario struct {
	orders      int
	charging    time.Duration // how long it takes to charge a customer
	lease       time.Duration // of a shared guard's claims; 0: two seconds
	copyEvery   int           // every copyEvery-th order is sent twice; 0: none
	cuts, kills int
}

var faulty = scenario{orders: 10_000, charging: 20 * time.Millisecond, copyEvery: 20, cuts: 5, kills: 3}

// result is what became of the orders with one kind of guard.
type result struct {
	scenario
	guard                string
	twice, killed, never int
	interrupted          int           // of twice: the process was killed before its Receiver was done with the order
	took                 time.Duration // from the first charge to the last
	cpu                  time.Duration
}

// sell publishes the orders and lets three processes charge the customers.
func sell(ctx context.Context, guard string, s scenario) (*result, error) {
	_, done, err := newGuard(ctx, guard, "test", s.lease) // an error here is easier to read than one from each process
	if err != nil {
		return nil, fmt.Errorf("%w: %s: %w", errMissing, guard, err)
	}
	done()
	ledger := filepath.Join(os.TempDir(), fmt.Sprintf("idem-replicas-%s-%d", guard, time.Now().UnixNano()))
	if err := os.WriteFile(ledger, nil, 0o600); err != nil {
		return nil, err
	}
	defer os.Remove(ledger)
	conn, err := amqp.Dial(amqpURL)
	if err != nil {
		return nil, fmt.Errorf("%w: RabbitMQ: %w", errMissing, err)
	}
	defer conn.Close()
	ch, err := publish(ctx, conn, queueName(ledger), s)
	if err != nil {
		return nil, err
	}
	defer func() { _, _ = ch.QueueDelete(queueName(ledger), false, false, false) }()

	network, err := link.New(amqpURL)
	if err != nil {
		return nil, err
	}
	defer network.Close()
	c := &consumers{scenario: s, ledger: ledger, guard: guard, url: network.URL, killed: make(map[int]time.Time)}
	if err := c.run(ctx, network, func() (bool, error) { return isEmpty(ch, queueName(ledger)) }); err != nil {
		return nil, err
	}
	r := &result{scenario: s, guard: guard, cpu: c.cpu}
	return r, r.count(ledger, c.killed)
}

// publish sends the orders, and some of them twice, as after a confirmation that got lost.
func publish(ctx context.Context, conn *amqp.Connection, queue string, s scenario) (*amqp.Channel, error) {
	ch, err := conn.Channel()
	if err != nil {
		return nil, err
	}
	if _, err := ch.QueueDeclare(queue, false, false, false, false, nil); err != nil {
		return nil, err
	}
	for n := range s.orders {
		copies := 1
		if s.copyEvery > 0 && n%s.copyEvery == 0 {
			copies = 2
		}
		for range copies {
			if err := ch.PublishWithContext(ctx, "", queue, false, false, amqp.Publishing{MessageId: strconv.Itoa(n)}); err != nil {
				return nil, err
			}
		}
	}
	return ch, nil
}

func isEmpty(ch *amqp.Channel, queue string) (bool, error) {
	q, err := ch.QueueDeclarePassive(queue, false, false, false, false, nil)
	return q.Messages == 0, err
}

// consumers is the consumer processes.
type consumers struct {
	scenario
	ledger, guard, url string
	processes          [replicas]*exec.Cmd
	killed             map[int]time.Time // by process id
	cpu                time.Duration
}

// run causes the faults one after the other, and lets the processes work until the queue is
// empty. It checks that again when they have stopped: RabbitMQ doesn't count messages that are
// delivered and not acked yet.
func (c *consumers) run(ctx context.Context, network *link.Link, isEmpty func() (bool, error)) error {
	for faults, empty := c.cuts+c.kills, false; !empty; faults = 0 {
		if err := c.work(ctx, network, faults, isEmpty); err != nil {
			return err
		}
		var err error
		if empty, err = isEmpty(); err != nil {
			return err
		}
	}
	return nil
}

func (c *consumers) work(ctx context.Context, network *link.Link, faults int, isEmpty func() (bool, error)) error {
	defer c.stop()
	for i := range c.processes {
		if err := c.start(i); err != nil {
			return err
		}
	}
	for fault := range faults {
		time.Sleep(500 * time.Millisecond)
		if fault%2 == 0 || fault/2 >= c.kills {
			network.Cut()
		} else if err := c.kill(fault / 2 % replicas); err != nil {
			return err
		}
	}
	for ctx.Err() == nil {
		time.Sleep(200 * time.Millisecond)
		if empty, err := isEmpty(); err != nil || empty {
			return err
		}
	}
	return ctx.Err()
}

func (c *consumers) start(i int) error {
	program, err := os.Executable()
	if err != nil {
		return err
	}
	worker := exec.Command(program, "worker", c.ledger, c.guard, fmt.Sprintf("%d %d %d", c.charging, c.lease, c.kills))
	worker.Env = append(os.Environ(), "REPLICAS_AMQP_URL="+c.url)
	worker.Stderr = os.Stderr
	c.processes[i] = worker
	return worker.Start()
}

func (c *consumers) kill(i int) error {
	c.killed[c.processes[i].Process.Pid] = time.Now()
	c.end(i, syscall.SIGKILL)
	return c.start(i)
}

// stop lets the processes finish what they have.
func (c *consumers) stop() {
	for i, worker := range c.processes {
		if worker != nil {
			c.end(i, syscall.SIGTERM)
		}
	}
}

func (c *consumers) end(i int, signal os.Signal) {
	worker := c.processes[i]
	_ = worker.Process.Signal(signal)
	_ = worker.Wait()
	c.cpu += worker.ProcessState.UserTime() + worker.ProcessState.SystemTime()
}

// count reads the ledger: a line for each step, with the order, the process and the time.
func (r *result) count(ledger string, killed map[int]time.Time) error {
	file, err := os.Open(ledger)
	if err != nil {
		return err
	}
	defer file.Close()
	charges, cutShort := make(map[int]int), make(map[int]bool)
	unfinished := make(map[int]int) // by order: the charges by killed processes that were their last step
	var first, last int64
	for lines := bufio.NewScanner(file); lines.Scan(); {
		var step string
		var order, pid int
		var at int64
		if _, err := fmt.Sscan(strings.TrimSpace(lines.Text()), &step, &order, &pid, &at); err != nil {
			return err
		}
		death, died := killed[pid]
		if step == handled {
			if died {
				unfinished[order]--
			}
			continue
		}
		if died {
			unfinished[order]++
		}
		charges[order]++
		first, last = min(cmp.Or(first, at), at), max(last, at)
		// The process died before the store knew that the customer was charged. With PostgreSQL on a
		// busy machine that took up to 105 ms.
		if died && death.Sub(time.UnixMilli(at)) < 200*time.Millisecond {
			cutShort[order] = true
		}
	}
	for order, n := range charges {
		if n > 1 {
			r.twice++
			if cutShort[order] {
				r.killed++
			}
			if unfinished[order] > 0 {
				r.interrupted++
			}
		}
	}
	r.never = r.orders - len(charges)
	r.took = time.Duration(last-first) * time.Millisecond
	return nil
}
