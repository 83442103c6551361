package idemredis

import (
	"context"
	"testing"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemoutbox"
)

func TestBadValuesOfAHookFailTheirMessageAlone(t *testing.T) {
	s := newScene(t)
	values := map[string]any{
		"nested": map[string]any{"payload": struct{}{}},
		"odd":    []string{"payload"},
		"none":   nil,
		"good":   map[string]any{"payload": []byte("body"), "version": 2},
	}
	p := NewPublisher(s.rdb).WithHook(func(_ context.Context, m idemoutbox.Message, out *redis.XAddArgs) error {
		out.Stream, out.Values = s.stream, values[m.ID]
		return nil
	})
	errs := p.Publish(t.Context(), []idemoutbox.Message{{ID: "nested"}, {ID: "odd"}, {ID: "none"}, {ID: "good"}})
	require.NoError(t, errs[3])
	require.ErrorContains(t, errs[0], "a field to a struct {}")
	require.ErrorContains(t, errs[1], "wrong number of arguments")
	require.ErrorContains(t, errs[2], "Values to a <nil>")
	require.Equal(t, 1, s.length(s.stream))
	require.Equal(t, map[string]any{"payload": "body", "version": "2"}, s.newest().Msg().Values)
}
