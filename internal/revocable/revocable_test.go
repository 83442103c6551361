//go:build go1.25

package revocable

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

func TestOnlyARevocationDuringTheRunEndsItsContext(t *testing.T) {
	for name, test := range map[string]struct{ used, revoked bool }{
		"unused": {}, "used": {used: true}, "revoked unused": {revoked: true}, "revoked in use": {used: true, revoked: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			revocation, revoke := context.WithCancel(t.Context())
			ctx, scope := Begin(t.Context(), revocation, 0)
			if test.used {
				require.NoError(t, ctx.Err())
			}
			if test.revoked {
				revoke()
			}
			require.Equal(t, test.revoked, scope.End(), name)
			revoke()
			synctest.Wait()
			require.Equal(t, test.revoked, ctx.Err() != nil, name)
		})
	}
}
