package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"time"

	"connectrpc.com/connect"
	"github.com/jackc/pgx/v5/pgxpool"
	"google.golang.org/protobuf/proto"

	"github.com/idem-go/idem/examples/connect/refundpb"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
)

const (
	keepResults   = 24 * time.Hour // longer than any client retries
	refundTimeout = 10 * time.Second
)

// The lock lets replicas start together.
const createRefunds = `SELECT pg_advisory_xact_lock(1); CREATE TABLE IF NOT EXISTS example_refunds (
	id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, caller text NOT NULL, payment_id text NOT NULL, cents bigint NOT NULL)`

type service struct {
	pool   *pgxpool.Pool
	runner idemstore.Runner // no rollback undoes a refund at a provider: for that, follow docs/providers.md
}

// Refund writes one refund for each request id of a caller, and gives each retry the same response.
func (s *service) Refund(ctx context.Context, req *refundpb.RefundRequest) (*refundpb.RefundResponse, error) {
	caller := callerOf(ctx)
	if caller == "" {
		return nil, connect.NewError(connect.CodeUnauthenticated, errors.New("the caller is unknown"))
	}
	if err := validate(req); err != nil {
		return nil, connect.NewError(connect.CodeInvalidArgument, err)
	}
	claim := idemstore.Claim{
		ID: idemstore.NewID("refund", caller, req.GetRequestId()),
		// The fields, not the encoded request: protobuf doesn't always encode a message the same way.
		Fingerprint: idemstore.NewFingerprint(1, []byte(req.GetPaymentId()), strconv.AppendInt(nil, req.GetCents(), 10)),
	}
	// The work outlasts a client that gives up, so that its retry finds the result.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), refundTimeout)
	defer cancel()

	// Once would store a message as JSON, which loses oneofs and breaks when a field is renamed.
	stored, err := idemstore.Once(ctx, s.runner, claim, keepResults, func(ctx context.Context) ([]byte, error) {
		response, err := s.refund(ctx, caller, req)
		if err != nil {
			return nil, err
		}
		return proto.Marshal(response)
	})
	if err != nil {
		return nil, statusOf(ctx, err)
	}
	response := new(refundpb.RefundResponse)
	if err := proto.Unmarshal(stored, response); err != nil {
		return nil, statusOf(ctx, fmt.Errorf("%w: %w", idemstore.ErrNoResult, err))
	}
	return response, nil
}

func validate(req *refundpb.RefundRequest) error {
	switch {
	case req.GetRequestId() == "": // all such requests would share one result
		return errors.New("request_id is empty")
	case req.GetPaymentId() == "" || strings.ContainsRune(req.GetPaymentId(), 0):
		return fmt.Errorf("payment_id is %q, must be text without NUL", req.GetPaymentId())
	case req.GetCents() < 1:
		return fmt.Errorf("cents is %d, must be at least 1", req.GetCents())
	}
	return nil
}

// refund is the work, which is rolled back if it returns an error. To refuse a refund, return a
// *connect.Error: it reaches the client as it is, and a retry runs the work again. If a refusal must
// be final, return it in the response instead, so that it is stored.
func (s *service) refund(ctx context.Context, caller string, req *refundpb.RefundRequest) (*refundpb.RefundResponse, error) {
	const insert = `INSERT INTO example_refunds (caller, payment_id, cents) VALUES ($1, $2, $3) RETURNING id`
	var id int64
	if err := pgstore.DB(ctx, s.pool).QueryRow(ctx, insert, caller, req.GetPaymentId(), req.GetCents()).Scan(&id); err != nil {
		return nil, err
	}
	return &refundpb.RefundResponse{RefundId: id}, nil
}

// statuses has what the client is told about each error of Once. The first match counts, since an
// error may wrap several. ErrKept, ErrInterrupted and ErrLost come from work that no transaction
// covers, as under idemstore.ClaimFirst.
var statuses = []struct {
	err     error
	code    connect.Code
	message string
}{
	// A retry can't help.
	{idemstore.ErrMismatch, connect.CodeInvalidArgument, "this request_id was used with other arguments"},
	{idemstore.ErrNoResult, connect.CodeAlreadyExists, "the request has succeeded, but its response is not available"},
	{idemstore.ErrKept, connect.CodeFailedPrecondition, "the request has failed, may be partly done, and won't run again"},
	{idemstore.ErrInterrupted, connect.CodeFailedPrecondition, "the request was interrupted, may be partly done, and won't run again"},
	{idemstore.ErrLost, connect.CodeUnknown, "the request has succeeded, but may have run twice"},

	// The client should retry with the same request_id.
	{idemstore.ErrRunning, connect.CodeAborted, "the request is still running; retry with the same request_id"},
	{idemstore.ErrUnavailable, connect.CodeUnavailable, "the database is unavailable; retry with the same request_id"},
	{idemstore.ErrUnknown, connect.CodeUnavailable, "the request may have succeeded; retry with the same request_id"},
	{context.DeadlineExceeded, connect.CodeDeadlineExceeded, "the request has timed out; retry with the same request_id"},
	{context.Canceled, connect.CodeCanceled, "the request was canceled; retry with the same request_id"},
}

// statusOf logs an error of Once, and returns one for the client, without the database's details.
func statusOf(ctx context.Context, err error) *connect.Error {
	slog.WarnContext(ctx, "refund failed", "error", err)
	for _, status := range statuses {
		if errors.Is(err, status.err) {
			return connect.NewError(status.code, errors.New(status.message))
		}
	}
	if refusal, ok := errors.AsType[*connect.Error](err); ok {
		return refusal
	}
	return connect.NewError(connect.CodeInternal, errors.New("the request has failed; retry only with the same request_id"))
}
