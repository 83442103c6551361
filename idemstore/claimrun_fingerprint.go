package idemstore

import (
	"context"
	"errors"
)

// With KeepFingerprint, a second claim has the fingerprint of the first work that began. It is
// written as done, so it outlasts the release or expiry of the work's own claim.

// fingerprintID is a stored format, which replicas of different releases share.
func fingerprintID(id ID) ID { return NewID("fingerprint", string(id[:])) }

// keepsFingerprint is false with KeepFailed, where the work's own claim lasts as long.
func (r *claimRun) keepsFingerprint() bool {
	return r.runner.KeepFingerprint && !r.runner.KeepFailed && r.claim.Fingerprint != Fingerprint{}
}

// bindFingerprint writes the second claim, or returns ErrMismatch if other work has. The caller holds
// the work's own claim, so a stored result has been replayed before it comes to this.
func (r *claimRun) bindFingerprint(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	second := Claim{ID: fingerprintID(r.claim.ID), Token: r.claim.Token, Fingerprint: r.claim.Fingerprint}
	if err := r.runner.Store.Complete(ctx, second, nil, r.keep); !errors.Is(err, ErrLost) {
		return err
	}
	same, found, err := r.compareWithFirst(ctx)
	if found && !same {
		return ErrMismatch
	}
	if !found && err == nil { // it has just expired
		return r.runner.Store.Complete(ctx, second, nil, r.keep)
	}
	return err
}

// compareWithFirst reports whether the second claim exists and allows this work's fingerprint.
func (r *claimRun) compareWithFirst(ctx context.Context) (same, found bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	rec, found, err := r.runner.Store.Lookup(ctx, fingerprintID(r.claim.ID))
	if !found || err != nil {
		return false, false, err
	}
	_, mismatch := rec.Answer(r.claim)
	return mismatch == nil, true, nil
}
