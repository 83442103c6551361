package sqlstore

import (
	"context"
	"database/sql"
	"fmt"

	"github.com/idem-go/idem/idemstore/internal/sqlerr"
)

// Galera rolls a transaction back when another node commits one of its rows, and tells the next
// statement. MariaDB drops that error if it is preparing a SELECT just then. So no SELECT of the
// store's follows a write in the transaction unless its own result shows that the write is still there.

const galeraHint = "Galera does that without an error while a SELECT is being prepared: put interpolateParams=true into the DSN"

// errBatchGone is for a batch whose rows have gone since it wrote or locked them.
var errBatchGone = fmt.Errorf("%w; %s", sqlerr.ErrConflict, galeraHint)

// errClaimGone is for work that has succeeded, but whose claim or savepoint has gone. On Galera that is a
// conflict, unless statements of the work may have been committed alone, as under a user's Begin.
func (a *attempt) errClaimGone(ctx context.Context, t *transaction) error {
	if a.store.dialect.name != MySQL.name {
		return a.store.withSchemaHint(errEnded)
	}
	onGalera, err := send(ctx, t, isGalera)
	switch {
	case err != nil:
		return fmt.Errorf("%w; then: %w", errEnded, err)
	case !onGalera:
		return a.store.withSchemaHint(errEnded)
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
