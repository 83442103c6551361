package sqlstore

import (
	"context"
	"database/sql"
	"fmt"
	"strings"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
	"github.com/idem-go/idem/idemstore/internal/sqlerr"
)

// Galera rolls a transaction back when another node commits one of its rows, and tells the next
// statement. MariaDB drops that error if it is preparing a SELECT just then. So a SELECT that follows a
// write shows whether that write is still there, or isn't prepared.

const galeraHint = "Galera does that without an error while a SELECT is being prepared: put interpolateParams=true into the DSN"

// errBatchGone is for a batch whose rows have gone since it wrote or locked them.
var errBatchGone = fmt.Errorf("%w; %s", sqlerr.ErrConflict, galeraHint)

// blameGalera returns the error for a claim that has gone, or nil if the server isn't Galera. There it is a
// conflict, unless statements of the work may have been committed alone, as under a user's Begin.
func (a *attempt) blameGalera(ctx context.Context, t *transaction) error {
	onGalera, err := send(ctx, t, isGalera)
	switch {
	case err != nil:
		return fmt.Errorf("%w; then: %w", errEnded, err)
	case !onGalera:
		return nil
	case a.runner.callSite == "":
		return fmt.Errorf("%w; %s", errEnded, galeraHint)
	}
	return fmt.Errorf("sqlstore: %w; %s", sqlerr.ErrConflict, galeraHint)
}

func isGalera(ctx context.Context, tx Tx) (on bool, err error) {
	err = scanRows(ctx, tx, "SHOW VARIABLES LIKE 'wsrep_on'", nil, func(rows *sql.Rows) error {
		var name, value string
		err := rows.Scan(&name, &value)
		on = value == "ON"
		return err
	})
	return on, err
}

// compileUnprepared is compile for a SELECT whose arguments are hexadecimal. It writes them into the text,
// unless tx may cache a statement for each text.
func (s *Store) compileUnprepared(tx Tx, template string, v values) statement {
	if _, plain := tx.(*sql.Tx); plain {
		template = strings.NewReplacer("@ids", fmt.Sprintf("'%s'", v["ids"]), "@token_hex", fmt.Sprintf("'%s'", v["token_hex"])).Replace(template)
	}
	return s.compile(template)
}

// galeraCheck finds a driver that prepares its statements. Its query has an argument, so such a driver prepares
// it, and the query then sees its own connection in the state Execute. Only MariaDB reads the part in /*M! */.
var galeraCheck = setupCheck{
	kind:   idemstore.FindingSetting,
	tables: []string{claimsTable.name},
	queries: map[string]string{"MySQL": `SELECT 'Galera', false FROM DUAL WHERE @table <> '' AND (false /*M! OR
		EXISTS (SELECT 1 FROM information_schema.session_variables WHERE variable_name = 'wsrep_on' AND variable_value = 'ON') AND
		EXISTS (SELECT 1 FROM information_schema.processlist WHERE id = CONNECTION_ID() AND command = 'Execute') */)`},
	problem: "%s reports no rollback while the driver prepares a SELECT, so work under InTx or First can be lost or doubled",
	fix:     "put interpolateParams=true into the DSN",
}

// warnOfGalera ends a Migrate.
func (s *Store) warnOfGalera(ctx context.Context) {
	found, err := sqlcommon.Call(ctx, s.timeout, func(ctx context.Context) (found findings, _ error) {
		s.runCheck(ctx, galeraCheck, claimsTable.name, &found)
		return found, nil
	})
	if err != nil {
		found.addUnchecked(s.table, err)
	}
	for _, f := range found {
		sqlcommon.Warn(ctx, s.logger, "sqlstore: "+f.Problem, "hint", f.Fix)
	}
}

// leaveIfCutOff rolls back on a node that has lost its cluster, and ends the connection with its locks. The
// node would refuse Begin's ROLLBACK, and once it has rejoined, the connection's next BEGIN would commit the claim.
func (a *attempt) leaveIfCutOff(ctx context.Context, t *transaction, workReturned bool) {
	if !workReturned && a.store.dialect.name == MySQL.name { // it may have panicked at that node's error
		t.isLost(ctx, a.store.dialect.ping)
	}
	if !t.cutOff {
		return
	}
	_, err := send(ctx, t, func(ctx context.Context, tx Tx) (struct{}, error) {
		return struct{}{}, execScript(ctx, tx, "SET wsrep_dirty_reads = ON", "ROLLBACK RELEASE")
	})
	if err != nil {
		sqlcommon.Warn(ctx, a.store.logger, "sqlstore: a transaction can't be rolled back on a node without its cluster", "error", err)
	}
}
