package main

import (
	"context"
	"database/sql"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/internal/testkit"
)

func TestVitess(t *testing.T) {
	for keyspace, shard := range map[string]string{"one": "one", "four": "four:-40"} {
		dsn := testkit.VitessKeyspace(t, keyspace)
		db, err := sql.Open("mysql", dsn)
		require.NoError(t, err)
		d := newDatabase(t, "vitess", "vitess://"+dsn, "", db)
		require.Contains(t, d.run(t, 0, "schema", "--dialect", "vitess").stdout, "shard_key")
		d.run(t, exitUnhealthy, "doctor")
		d.run(t, 0, "migrate")
		require.Contains(t, d.run(t, 0, "doctor").stdout, "claims: ok")
		require.Contains(t, d.run(t, 1, "doctor", "--store", dsn).stderr, "vitess://")

		_, err = d.store.InSQLTx(nil).Run(sqlstore.OnShard(t.Context(), "5"), messageClaim("paid"), time.Hour, func(context.Context) ([]byte, error) { return nil, nil })
		require.NoError(t, err)
		begun(t, d.store, messageClaim("running"))
		require.Equal(t, []string{"handled", "unfinished"}, field(d.json(t, 0, ofBilling("show", "paid", "running")...), "state"))
		require.Len(t, d.json(t, 0, "claims", "unfinished"), 1)
		d.run(t, 0, ofBilling("forget", "paid", "--yes")...)
		require.Equal(t, "absent", stateOf(t, d.store, messageClaim("paid")))

		onShard := "vitess://root@" + os.Getenv("IDEM_VITESS_ADDRESS") + "/" + shard
		_, err = sqlstore.NewOutbox(db, sqlstore.Vitess, "events").Stats(t.Context())
		require.Equal(t, strings.Contains(shard, ":"), err != nil, err)
		d.run(t, 0, "outbox", "stats", "--store", onShard)
	}
}
