package idemnats

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/internal/logging"
)

// route is the way of a dead letter back to its consumer.
type route struct {
	subject string // to publish to
	stored  string // what the stream makes of that subject

	// direct is true if the consumer's own stream takes the message. Otherwise a later stream could
	// drop it as a duplicate, after the first has confirmed it.
	direct bool
}

// router finds routes for one redrive. It reads each stream's configuration once.
type router struct {
	js      jetstream.JetStream
	configs map[string]jetstream.StreamConfig
}

func newRouter(js jetstream.JetStream) *router {
	return &router{js: js, configs: make(map[string]jetstream.StreamConfig)}
}

// find returns the route for a message that the stream origin had stored under this subject.
func (r *router) find(ctx context.Context, origin, stored string) (route, error) {
	config, err := r.config(ctx, origin)
	if err != nil {
		return route{}, err
	}
	if subject, ok := inputSubject(config, stored); ok {
		return route{subject: subject, stored: stored, direct: true}, nil
	}
	for _, t := range transforms(config) {
		if mayProduce(t, stored) {
			return route{}, irreversible(config.Name, t, stored)
		}
	}

	// The origin is unknown, or gets its messages from another stream.
	name, err := r.js.StreamNameBySubject(ctx, stored)
	if err != nil && !errors.Is(err, jetstream.ErrStreamNotFound) { // another domain may have it
		return route{}, err
	}
	if config, err = r.config(ctx, name); err != nil {
		return route{}, err
	}
	if !changes(config.SubjectTransform, stored) {
		return route{subject: stored, stored: stored}, nil
	}
	if subject, ok := inputSubject(config, stored); ok {
		return route{subject: subject, stored: stored}, nil
	}
	return route{}, irreversible(name, *config.SubjectTransform, stored)
}

func irreversible(stream string, t jetstream.SubjectTransformConfig, stored string) error {
	return fmt.Errorf("%w: stream %q has a subject transform from %q to %q, which can't be reversed for %q",
		idemdlq.ErrRefused, stream, t.Source, t.Destination, stored)
}

// config returns the zero configuration for a stream that doesn't exist, or that the user may not
// read: that permission is optional.
func (r *router) config(ctx context.Context, name string) (jetstream.StreamConfig, error) {
	config, known := r.configs[name]
	if known || name == "" {
		return config, nil
	}
	switch stream, err := r.js.Stream(ctx, name); {
	case err == nil:
		config = stream.CachedInfo().Config
	case errors.Is(err, jetstream.ErrStreamNotFound), errors.Is(err, jetstream.ErrInvalidStreamName):
	case ctx.Err() == nil && r.isDenied(name):
		logging.Log(ctx, nil, slog.LevelWarn, "idemnats: a redrive can't check for subject transforms", "stream", name,
			"hint", "allow $JS.API.STREAM.INFO for this stream")
	default:
		return config, fmt.Errorf("reading stream %q: %w", name, err)
	}
	r.configs[name] = config
	return config, nil
}

func (r *router) isDenied(stream string) bool {
	last := r.js.Conn().LastError()
	return errors.Is(last, nats.ErrPermissionViolation) && strings.Contains(last.Error(), ".STREAM.INFO."+stream+`"`)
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
