package idemredis

import (
	"cmp"
	"testing"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemid"
	"github.com/idem-go/idem/internal/testkit"
)

func (s *scene) idOf(d *Delivery) string {
	s.Helper()
	identity, err := d.Identity()
	require.NoError(s, err)
	return identity.ID
}

// newest returns a delivery of the stream's last entry.
func (s *scene) newest(opts ...Option) *Delivery {
	s.Helper()
	msgs, err := s.rdb.XRevRangeN(s.Context(), s.stream, "+", "-", 1).Result()
	require.NoError(s, err)
	return NewDelivery(s.stream, "billing", msgs[0], opts...)
}

func TestEveryFallbackIsTheFirstEntryID(t *testing.T) {
	s := newScene(t)
	first := s.reject("order", "a")
	s.redrive(1)
	own := WithID(func(msg redis.XMessage) string { return cmp.Or(Field("event")(msg), msg.ID) })
	for _, opt := range []Option{WithOutboxID(), WithIDFrom(idemid.Header("event")), own} {
		d := s.newest(opt)
		require.Equal(t, first, s.idOf(d))
		require.NotEqual(t, first, d.Msg().ID)
		require.Equal(t, map[string]any{"order": "a"}, d.Msg().Values)
	}
}

// A first id is bound to its stream and its fields.
func TestACopiedFirstIDIsIgnored(t *testing.T) {
	s := &scene{TB: t}
	idIn := func(stream, order string) string {
		// printf '\0\0\0\0\0\0\0\006orders5:order1:a' | sha256sum
		fields := map[string]any{"order": order, "idem-first-id": "2688385e537acd24:1-0"}
		return s.idOf(NewDelivery(stream, "billing", redis.XMessage{ID: "2-0", Values: fields}))
	}
	require.Equal(t, "1-0", idIn("orders", "a"))
	require.Equal(t, "2-0", idIn("invoices", "a"))
	require.Equal(t, "2-0", idIn("orders", "b"))
}

func TestALetterWithoutFirstIDHasThatOfItsOrigin(t *testing.T) {
	s := newScene(t)
	dead := &scene{t, s.rdb, s.dead()}
	dead.add("order", "a", "idem-origin", s.stream+"/bill@ing@7-0")
	s.redrive(1)
	require.Equal(t, "7-0", s.idOf(s.newest()))

	for _, origin := range []string{"", "elsewhere/billing@7-0", s.stream + "/eu/billing@7-0"} {
		letter := dead.add("order", "a", "idem-origin", origin)
		s.redrive(1)
		require.Equal(t, s.dead()+"@"+letter, s.idOf(s.newest()), origin)
	}
}

func TestAnEntryIDStaysInItsStream(t *testing.T) {
	s, other := newScene(t), newScene(t)
	s.reject("order", "a")
	_, err := Redrive(t.Context(), s.rdb, s.dead(), other.stream)
	require.NoError(t, err)
	require.Contains(t, s.idOf(other.newest()), s.dead()+"@")
}

func TestAnIgnoredOutboxIDIsLoggedOnce(t *testing.T) {
	s := &scene{TB: t}
	for _, test := range []struct {
		field, id string
		opts      []Option
		warnings  int
	}{
		{"idem-id", "1-0", nil, 1},
		{"idem-id", "a", []Option{WithOutboxID()}, 0},
		{"order", "1-0", nil, 0},
	} {
		var logs testkit.Log
		d := NewDelivery("orders", "billing", redis.XMessage{ID: "1-0", Values: map[string]any{test.field: "a"}}, test.opts...)
		d.source.logger = logs.Logger()
		for range 2 {
			require.Equal(t, test.id, s.idOf(d))
		}
		require.Len(t, logs.Lines("WARN", "WithOutboxID"), test.warnings)
	}
}

func TestWithIDFrom(t *testing.T) {
	s := newScene(t)
	fromBody := WithIDFrom(idemid.JSON("event"))
	s.add(BodyField, `{"event": "a"}`)
	require.Equal(t, "a", s.idOf(s.newest(fromBody)))
	s.add("payload", `{"event": "b"}`)
	require.Equal(t, "b", s.idOf(s.newest(WithIDFrom(idemid.InField("payload", idemid.JSON("event"))))))

	s.add(BodyField, `{"event": `)
	_, err := s.newest(fromBody).Identity()
	require.Error(t, err)
	require.ErrorIs(t, Run(t.Context(), s.rdb, s.stream, "billing", &Receiver{}, 1, WithIDFrom(nil)), idem.ErrInvalidOption)
}

func FuzzEntryOfOrigin(f *testing.F) {
	f.Add("orders", "billing")
	f.Add("a/b@c", "d@e/")
	f.Fuzz(func(t *testing.T, stream, group string) {
		require.Contains(t, []string{"", "7-0"}, entryOfOrigin(stream+"/"+group+"@7-0", stream))
		require.Empty(t, entryOfOrigin(stream+"/eu/"+group+"@7-0", stream))
	})
}
