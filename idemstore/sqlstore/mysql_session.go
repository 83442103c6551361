package sqlstore

import (
	"context"
	"database/sql"
	"time"

	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
)

// session is the state of a MySQL connection.
type session struct {
	connection int64
	database   []byte
	autocommit bool
	version    string
}

const mysqlSession = "SELECT CONNECTION_ID(), CAST(DATABASE() AS BINARY), @@autocommit, @@version"

func (s *Store) readSession(ctx context.Context, tx Tx) (*session, error) {
	var read session
	err := scanRow(ctx, tx, s.dialect.session, nil, &read.connection, &read.database, &read.autocommit, &read.version)
	if err == nil {
		s.noteServer(ctx, read.version)
	}
	return &read, err
}

// poolSession returns the settings of the pool's connections, which it reads once. The other
// databases always have autocommit.
func (s *Store) poolSession(ctx context.Context) (*session, error) {
	if s.dialect.session == "" {
		return &session{autocommit: true}, nil
	}
	if known := s.session.Load(); known != nil {
		return known, nil
	}
	read, err := sqlcommon.Call(ctx, s.timeout, func(ctx context.Context) (*session, error) { return s.readSession(ctx, s.db) })
	if err != nil {
		return nil, err
	}
	if s.isVitess() && !read.autocommit {
		return nil, errAutocommit
	}
	s.session.Store(read)
	return read, nil
}

// runTxWithoutAutocommit is runTx for work that may ignore an error. After a deadlock MySQL has
// rolled back the whole transaction, and with autocommit each later statement would commit alone.
// Without it they begin another transaction, which is rolled back for lack of the claim or savepoint.
func (s *Store) runTxWithoutAutocommit(ctx context.Context, opts *sql.TxOptions, run func(Tx) error) error {
	pool, err := s.poolSession(ctx)
	if err != nil {
		return err
	}
	if !pool.autocommit {
		return runTx(ctx, s.db, opts, run)
	}
	conn, err := s.db.Conn(ctx)
	if err != nil {
		return err
	}
	committed := false
	defer func() { s.restoreAutocommit(ctx, conn, committed) }()
	if err := execScript(ctx, conn, "SET autocommit = 0"); err != nil {
		return err
	}
	err = runTx(ctx, conn, opts, run)
	committed = err == nil
	return err
}

// restoreAutocommit returns conn to the pool as it was, or discards it. It shares the timeout of the
// commit, and takes only half, so that it doesn't put a confirmed commit in doubt.
func (s *Store) restoreAutocommit(ctx context.Context, conn *sql.Conn, committed bool) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Duration(s.timeout)/2)
	defer cancel()
	var texts []string
	if !committed {
		texts = append(texts, "ROLLBACK") // the SET would commit what a failed rollback has left
	}
	if err := execScript(ctx, conn, append(texts, "SET autocommit = 1")...); err != nil {
		discard(conn)
		if committed { // otherwise Run has an error to tell
			sqlcommon.Warn(ctx, s.logger, "sqlstore: a connection has failed after its commit, and is discarded", "error", err)
		}
	}
	_ = conn.Close()
}
