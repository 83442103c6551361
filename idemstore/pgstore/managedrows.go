package pgstore

import (
	"cmp"
	"context"
	"errors"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"
)

// managedRows hold the session's turn until they are closed. An idle connection isn't enough, since
// closing them also writes to pgx's statement cache. As in pgx, the last row or an error closes them.
type managedRows struct {
	pgx.Rows
	tx     *managedTx
	ctx    context.Context
	sql    string
	closed bool
}

func (r *managedRows) Close() {
	if r.closed {
		return
	}
	r.closed = true
	defer r.tx.owner.setTurn(turnFree)
	r.Rows.Close()
	r.tx.did(r.ctx, func() effect { return effectOf(r.CommandTag(), r.sql) })
}

func (r *managedRows) Next() bool {
	more := r.Rows.Next()
	if !more {
		r.Close()
	}
	return more
}

func (r *managedRows) Scan(dest ...any) error {
	err := r.Rows.Scan(dest...)
	if err != nil || !r.closed && !r.tx.owner.pg.IsBusy() { // a RowScanner may have read all rows
		r.Close()
	}
	return err
}

func (r *managedRows) Values() ([]any, error) {
	values, err := r.Rows.Values()
	if err != nil {
		r.Close()
	}
	return values, err
}

// managedRow does what pgx's own Row does, which would hide the command tag.
type managedRow managedRows

func (r *managedRow) Scan(dest ...any) error {
	rows := (*managedRows)(r)
	for _, d := range dest {
		if _, ok := d.(*pgtype.DriverBytes); ok {
			rows.Close()
			return errors.New("cannot scan into *pgtype.DriverBytes from QueryRow")
		}
	}
	if !rows.Next() {
		return cmp.Or(rows.Err(), pgx.ErrNoRows)
	}
	_ = rows.Scan(dest...) // Err has it
	rows.Close()
	return rows.Err()
}

// managedBatch holds the session's turn until it is closed.
type managedBatch struct {
	pgx.BatchResults
	owner    *transaction
	closed   bool
	closeErr error
}

func (b *managedBatch) Close() error {
	if !b.closed {
		b.closed = true
		defer b.owner.setTurn(turnFree)
		b.closeErr = b.BatchResults.Close()
	}
	return b.closeErr
}

// closeIfOver frees the turn if the batch is empty, or has failed in a way that has freed the connection.
// The work may then roll a savepoint back before its deferred Close.
func (b *managedBatch) closeIfOver() {
	if !b.closed && !b.owner.pg.IsBusy() {
		_ = b.Close()
	}
}

func (b *managedBatch) Exec() (pgconn.CommandTag, error) {
	defer b.closeIfOver()
	return b.BatchResults.Exec()
}

func (b *managedBatch) Query() (pgx.Rows, error) {
	defer b.closeIfOver()
	return b.BatchResults.Query()
}

func (b *managedBatch) QueryRow() pgx.Row {
	defer b.closeIfOver()
	return b.BatchResults.QueryRow()
}
