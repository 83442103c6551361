package testkit

import (
	"os"
	"testing"
)

// SQLiteDir is t.TempDir for the files of an SQLite database that a store writes to.
//
// A store deletes expired claims in the background, and sql.DB.Close doesn't wait for that. SQLite can
// therefore create its journal while the folder is being removed, which fails the cleanup of t.TempDir.
// This cleanup tries again until the folder is gone.
func SQLiteDir(t testing.TB) string {
	dir := t.TempDir()
	t.Cleanup(func() {
		Eventually(t, dir+" is removed", func() bool { return os.RemoveAll(dir) == nil })
	})
	return dir
}
