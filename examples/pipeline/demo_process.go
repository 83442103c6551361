package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore/sqlstore"
)

// mode is how the demo's services send their events. They read it from modeVariable.
type mode string

const (
	withOutbox    mode = "with the outbox"
	withoutOutbox mode = "without it"
	modeVariable       = "PIPELINE_DEMO"

	brokerDelay = 5 * time.Millisecond
)

// adaptToDemo changes a service that the demo has started, and no other.
func adaptToDemo(s *service) {
	m := mode(os.Getenv(modeVariable))
	if m == "" {
		return
	}
	slog.SetLogLoggerLevel(slog.LevelError)
	go func() { // the input ends when the demo does, however that happens
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(1)
	}()

	s.relay.Lease = 250 * time.Millisecond // these processes don't live for ten seconds
	s.relay.PollInterval = 20 * time.Millisecond
	nearby := s.relay.Publisher
	s.relay.Publisher = idemoutbox.PublisherFunc(func(ctx context.Context, msgs []idemoutbox.Message) []error {
		time.Sleep(brokerDelay)
		return nearby.Publish(ctx, msgs)
	})
	if m == withoutOutbox {
		s.emit = s.publishAfterCommit
	}
	if s.name != "orders" { // which prints its URL
		fmt.Println("started")
	}
}

// publishAfterCommit is the mistake that the outbox prevents.
func (s *service) publishAfterCommit(ctx context.Context, msgs ...idemoutbox.Message) error {
	for i := range msgs {
		msgs[i].ID = rand.Text()
	}
	sqlstore.AfterCommit(ctx, func(ctx context.Context) {
		if err := errors.Join(s.relay.Publisher.Publish(ctx, msgs)...); err != nil {
			log.Printf("publish: %v", err)
		}
	})
	return nil
}

// process is a service that the demo has started.
type process struct {
	cmd       *exec.Cmd
	firstLine string
}

// startProcess runs this program with args, and waits for its first line of output.
func startProcess(ctx context.Context, m mode, args ...string) (*process, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, self, args...)
	cmd.Env = append(os.Environ(), modeVariable+"="+string(m))
	cmd.Stderr = os.Stderr
	if _, err := cmd.StdinPipe(); err != nil {
		return nil, err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	line, err := bufio.NewReader(out).ReadString('\n')
	if err != nil {
		return nil, fmt.Errorf("start %q: %w", args, errors.Join(err, cmd.Wait()))
	}
	return &process{cmd: cmd, firstLine: strings.TrimSpace(line)}, nil
}

// kill is kill -9.
func (p *process) kill() {
	_ = p.cmd.Process.Kill()
	_ = p.cmd.Wait()
}
