package idemamqp

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// loginPatience is how long logins have to keep failing before the password is taken for wrong.
// RabbitMQ refuses a password by hanging up after three seconds, so the second refusal decides.
const loginPatience = 2500 * time.Millisecond

// passingReasons mark refusals that have the code of a wrong configuration, but end by themselves.
var passingReasons = []string{" is down", " due to timeout", " is stopped by supervisor", "connection limit ("}

// startErrors sorts the errors that keep a session from starting.
type startErrors struct {
	loginFailing time.Time // since when every attempt has ended at the login
}

// isFatal reports whether err remains until somebody changes the configuration.
func (s *startErrors) isFatal(err error, now time.Time) bool {
	if !errors.Is(err, amqp.ErrCredentials) {
		s.loginFailing = time.Time{}
		return isMisconfiguration(err)
	}
	// The client reports this for any connection that breaks during the login.
	if s.loginFailing.IsZero() {
		s.loginFailing = now
	}
	return now.Sub(s.loginFailing) >= loginPatience
}

func isMisconfiguration(err error) bool {
	var refusal *amqp.Error
	switch {
	case !errors.As(err, &refusal):
		return !isNetworkError(err)
	case errors.Is(err, amqp.ErrVhost): // a broken connection: RabbitMQ itself sends NOT_ALLOWED
		return false
	case slices.ContainsFunc(passingReasons, func(reason string) bool { return strings.Contains(refusal.Reason, reason) }):
		return false
	}
	return slices.Contains([]int{amqp.AccessRefused, amqp.NotFound, amqp.PreconditionFailed, amqp.NotAllowed, amqp.NotImplemented}, refusal.Code)
}

func isNetworkError(err error) bool {
	var operation *net.OpError
	var lookup *net.DNSError
	return errors.As(err, &operation) || errors.As(err, &lookup) || errors.Is(err, net.ErrClosed) ||
		errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, context.DeadlineExceeded)
}
