package redisstore

import (
	"testing"
	"time"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/storetest"
	"github.com/idem-go/idem/idemtest"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"
)

func TestInspector(t *testing.T) {
	t.Parallel()
	for name, open := range map[string]func(*testing.T) redis.UniversalClient{
		"one server": func(t *testing.T) redis.UniversalClient { return connect(t) },
		"cluster": func(t *testing.T) redis.UniversalClient {
			_, client := startCluster(t)
			return client
		},
		"ring": func(t *testing.T) redis.UniversalClient {
			_, ring := startRing(t)
			return ring
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			client := open(t)
			idemtest.TestInspector(t, func(*testing.T) idemstore.Inspector { return New(client) })
		})
	}
}

func TestListingFindsFewClaimsAmongOtherKeys(t *testing.T) {
	ctx, client := storetest.Context(t), startServer(t).connect(t, "")
	fill := client.Pipeline()
	var want, got []idemstore.Claim
	for i := range 20 * scanCount {
		c, done := newClaim(), i%scanCount != 0
		fill.Set(ctx, key(c.ID), encode(c, done, nil), time.Hour)
		if !done {
			want = append(want, c)
		}
	}
	fill.Set(ctx, "idem:short", unfinished, 0)
	fill.Set(ctx, key(newClaim().ID), "\x80 from the next release", 0)
	fill.LPush(ctx, key(newClaim().ID), "a list")
	_, err := fill.Exec(ctx)
	require.NoError(t, err)

	for rec, err := range idemstore.Unfinished(ctx, New(client)) {
		require.NoError(t, err)
		got = append(got, rec.Claim)
	}
	require.ElementsMatch(t, want, got)
}

func TestListingFailsIfItsServerHasGone(t *testing.T) {
	_, err := New(connect(t)).ListUnfinished(storetest.Context(t), position{Servers: []string{"gone"}}.cursor(), 1)
	require.ErrorContains(t, err, `"gone" is no longer in use`)
}

func FuzzParsePosition(f *testing.F) {
	f.Add(position{Servers: []string{"a"}, Scan: 1 << 63, Pending: make([]byte, idSize)}.cursor())
	f.Add(position{Pending: []byte("short")}.cursor())
	f.Fuzz(func(t *testing.T, cursor string) {
		p, err := parsePosition(cursor)
		if err != nil {
			return
		}
		require.Zero(t, len(p.Pending)%idSize)
		again, err := parsePosition(p.cursor())
		require.NoError(t, err)
		require.Equal(t, p, again)
	})
}
