package main

import (
	"context"
	"database/sql"
	"os"
	"strconv"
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

func TestClaimsIgnoreTheShardOfVitess(t *testing.T) {
	dsn := testkit.VitessKeyspace(t, "four")
	db, err := sql.Open("mysql", dsn)
	require.NoError(t, err)
	host := os.Getenv("IDEM_VITESS_ADDRESS")
	d := newDatabase(t, "vitess", "vitess://root@"+host+"/four:-40", "", db).migrated(t) // a relay's address has no mode
	var ids []string
	for i := range 20 {
		id := strconv.Itoa(i)
		_, err = d.store.InSQLTx(nil).Run(sqlstore.OnShard(t.Context(), id), messageClaim(id), time.Hour, func(context.Context) ([]byte, error) { return nil, nil })
		require.NoError(t, err)
		ids = append(ids, id)
	}
	begun(t, d.store, messageClaim("running"))

	for _, store := range []string{d.url, "vitess://root@" + host + "/four/c0-", "vitess://root@tcp(" + host + ")/four:40-80@primary"} {
		sh := shell{env: []string{"IDEM_STORE=" + store}}
		require.Equal(t, ids, field(sh.json(t, 0, ofBilling("show", ids...)...), "id"))
		require.Len(t, sh.json(t, 0, "claims", "unfinished"), 1)
		sh.run(t, 0, "outbox", "stats")
		require.Equal(t, "claims: ok\noutbox: ok\n", sh.run(t, 0, "doctor").stdout)
	}
	for _, store := range []string{"mysql://root@" + host + "/four:-40", "root@tcp(" + host + ")/four:c0-"} {
		sh := shell{env: []string{"IDEM_STORE=" + store}}
		require.Equal(t, ids, field(sh.json(t, 0, ofBilling("show", ids...)...), "id"))
		require.Len(t, sh.json(t, 0, "claims", "unfinished"), 1)
		sh.run(t, 0, "outbox", "stats")
	}
	d.run(t, 0, ofBilling("complete", "running", "--yes")...)
	require.Empty(t, d.json(t, 0, "claims", "unfinished"))
	d.run(t, 0, append(ofBilling("forget", ids...), "--yes")...)
	for _, id := range ids {
		require.Equal(t, "absent", stateOf(t, d.store, messageClaim(id)))
	}
}
