package main

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"
	"os"
	"path/filepath"
	"syscall"

	"github.com/idem-go/idem/idemdlq"
)

// letterCopy is the file of --save. It keeps only the sums of its dead letters in memory.
type letterCopy struct {
	file    *os.File
	written hash.Hash // of the whole file
	rows    *printer
	sums    map[string]int // on RabbitMQ two dead letters can be the same
}

// createCopy refuses an existing file, which may be all that is left of an earlier discard's messages.
func createCopy(name string) (*letterCopy, error) {
	file, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, fmt.Errorf("--save must name a new file that can be written: %w", err)
	}
	written := sha256.New()
	return &letterCopy{file: file, written: written, rows: newPrinter(io.MultiWriter(file, written), true), sums: map[string]int{}}, nil
}

func (c *letterCopy) add(l idemdlq.Letter) error {
	row := newLetterRow(l, true)
	c.sums[row.Sum]++
	return c.rows.print(row)
}

func (c *letterCopy) count() int { return c.rows.rows }

// has reports whether the copy has a line for l that no deleted dead letter has used.
func (c *letterCopy) has(l idemdlq.Letter) bool { return c.sums[sumOf(l)] > 0 }

func (c *letterCopy) noteDeleted(l idemdlq.Letter) { c.sums[sumOf(l)]-- }

// finish returns nil once the file and its name are on the disk.
func (c *letterCopy) finish() error {
	return cmp.Or(c.rows.flush(), c.file.Sync(), c.file.Close(), syncFolder(filepath.Dir(c.file.Name())))
}

// verify returns nil if the file of that name still has exactly what was written.
func (c *letterCopy) verify() error {
	file, err := os.Open(c.file.Name())
	if err != nil {
		return fmt.Errorf("the copy can't be read: %w", err)
	}
	defer file.Close()
	found := sha256.New()
	if _, err := io.Copy(found, file); err != nil {
		return err
	}
	if !bytes.Equal(found.Sum(nil), c.written.Sum(nil)) {
		return fmt.Errorf("the copy %q has changed; to keep a dead letter, repeat the command with narrower filters and another file", file.Name())
	}
	return nil
}

func syncFolder(name string) error {
	folder, err := os.Open(name)
	if err == nil {
		defer folder.Close()
		err = folder.Sync()
	}
	// Windows, and some file systems, can't sync a folder.
	if errors.Is(err, os.ErrPermission) || errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	return err
}

func (c *letterCopy) remove() error {
	_ = c.file.Close() // finish may have done that
	return os.Remove(c.file.Name())
}
