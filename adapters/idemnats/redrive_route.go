package idemnats

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/idem-go/idem/idemdlq"
)

// route is the way of a dead letter back to its consumer.
type route struct {
	subject string // to publish to
	stored  string // what the stream makes of that subject; "" if that is unknown

	// direct is true if the consumer's own stream takes the message. Otherwise a later stream could
	// drop it as a duplicate, after the first has confirmed it.
	direct bool
}

// origin is the consumer that has rejected a message. It is zero if the dead letter had no room for it.
type origin struct{ stream, consumer string }

func originOf(letter idemdlq.Letter) origin {
	stream, consumer, _ := strings.Cut(letter.Origin[:max(0, strings.LastIndexByte(letter.Origin, '@'))], "/")
	return origin{stream: stream, consumer: consumer}
}

// router finds and verifies the routes of one redrive.
type router struct {
	js              jetstream.JetStream
	allowUnverified bool
	views           map[string]streamView
	consumers       map[origin]jetstream.ConsumerConfig
}

// find returns the route for a message that its origin had stored under this subject.
func (r *router) find(ctx context.Context, from origin, stored string) (route, error) {
	view, err := r.view(ctx, from.stream)
	if err != nil {
		return route{}, err
	}
	config := view.config
	if subject, ok := inputSubject(config, stored); ok {
		if consumer, err := r.consumer(ctx, view, from); err != nil || !selects(consumer, stored) {
			return route{}, cmp.Or(err, astray(from, stored))
		}
		return route{subject: subject, stored: stored, direct: true}, nil
	}
	for _, t := range transforms(config) {
		if mayProduce(t, stored) {
			return route{}, irreversible(config.Name, t, stored)
		}
	}

	// The origin is unknown, gets its messages from another stream, or has got its transform since.
	name, err := r.js.StreamNameBySubject(ctx, stored)
	if err != nil && !errors.Is(err, jetstream.ErrStreamNotFound) { // another domain may have it
		return route{}, err
	}
	takesOnlyPublishes := config.Name != "" && config.Mirror == nil && len(config.Sources) == 0
	if name != from.stream && (takesOnlyPublishes || view.missing && name != "") {
		return route{}, astray(from, stored)
	}
	if view, err = r.view(ctx, name); err != nil {
		return route{}, err
	}
	config = view.config
	if !changes(config.SubjectTransform, stored) {
		return route{subject: stored, stored: stored}, nil
	}
	if subject, ok := inputSubject(config, stored); ok {
		return route{subject: subject, stored: stored}, nil
	}
	if name == from.stream {
		return route{subject: stored, direct: true}, nil
	}
	return route{}, irreversible(name, *config.SubjectTransform, stored)
}

func astray(from origin, stored string) error {
	return fmt.Errorf("%w: it would be published to %q, which doesn't lead to its origin %s/%s; the prefix must be all of that consumer's",
		idemdlq.ErrRefused, stored, from.stream, from.consumer)
}

func irreversible(stream string, t jetstream.SubjectTransformConfig, stored string) error {
	return fmt.Errorf("%w: stream %q has a subject transform from %q to %q, which can't be reversed for %q",
		idemdlq.ErrRefused, stream, t.Source, t.Destination, stored)
}

// inputSubject returns a subject that a stream takes from publishers, and stores as stored.
func inputSubject(config jetstream.StreamConfig, stored string) (subject string, ok bool) {
	takes := func(subject string) bool {
		return slices.ContainsFunc(config.Subjects, func(pattern string) bool { return overlap(pattern, subject) })
	}
	t := config.SubjectTransform
	if takes(stored) && !changes(t, stored) {
		return stored, true
	}
	if t == nil {
		return "", false
	}
	subject, ok = reverse(*t, stored)
	return subject, ok && takes(subject)
}

// transforms returns those of a stream, of its mirror and of its sources.
func transforms(config jetstream.StreamConfig) []jetstream.SubjectTransformConfig {
	var all []jetstream.SubjectTransformConfig
	if config.SubjectTransform != nil {
		all = append(all, *config.SubjectTransform)
	}
	if config.Mirror != nil {
		all = append(all, config.Mirror.SubjectTransforms...)
	}
	for _, source := range config.Sources {
		all = append(all, source.SubjectTransforms...)
	}
	return all
}
