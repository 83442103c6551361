package pgstore

import (
	"runtime"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestAWarningPrefersTheProgramsLine(t *testing.T) {
	var (
		driver   = runtime.Frame{Function: "github.com/jackc/pgx/v5.(*Conn).Query", File: "github.com/jackc/pgx/v5@v5.0.0/conn.go"}
		scany    = runtime.Frame{Function: "github.com/georgysavva/scany/v2/pgxscan.Get", File: "github.com/georgysavva/scany/v2@v2.1.0/pgxscan/pgxscan.go"}
		vendored = runtime.Frame{Function: scany.Function, File: "/shop/vendor/github.com/georgysavva/scany/v2/pgxscan/pgxscan.go"}
		standard = runtime.Frame{Function: "database/sql.withLock", File: "database/sql/sql.go"}
		trimmed  = runtime.Frame{Function: "example.com/shop/bills.Save", File: "example.com/shop@v1.2.0/bills/bills.go"}
		sibling  = runtime.Frame{Function: "example.com/ledger.Post", File: "/ledger/ledger.go"}
		runner   = runtime.Frame{Function: "github.com/idem-go/idem/idemstore/pgstore.(*inTx).run", File: "intx.go"}
		main     = runtime.Frame{Function: "main.main", File: "/shop/main.go"}
	)
	for want, frames := range map[string][]runtime.Frame{
		trimmed.File: {driver, standard, scany, trimmed, main},
		sibling.File: {driver, vendored, sibling, main},
		main.File:    {driver, runner, scany, main},
		scany.File:   {driver, scany, runner, main},
	} {
		assert.Equal(t, want+":0", programLine(frames, "example.com/shop"))
	}
}
