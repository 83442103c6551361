package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib" // for testkit
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/testkit"
)

// The test binary is the program itself if this is set.
const asProgram = "PAYMENTS_MAIN"

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		main()
		return
	}
	os.Exit(m.Run())
}

func TestDemo(t *testing.T) {
	var out bytes.Buffer
	require.NoError(t, demo(t.Context(), &out), out.String())
	for _, want := range []string{
		"no answer, 201 replayed ", "500, 201 ", "no answer, 201 ", "201 replayed (59 times)",
		"201, 422 key-reused ", "400 key-missing ", "502, 201 ", "502, 422 key-reused, 201 ",
	} {
		assert.Contains(t, out.String(), want)
	}
}

// start runs the program and returns its address when it listens, or what it says instead.
func start(t *testing.T, args ...string) (cmd *exec.Cmd, addr string, err error) {
	cmd = exec.Command(os.Args[0], append([]string{"-addr", "127.0.0.1:0"}, args...)...)
	cmd.Dir = testkit.SQLiteDir(t)
	cmd.Env = append(os.Environ(), asProgram+"=1")
	stderr, err := cmd.StderrPipe()
	if err != nil {
		return nil, "", err
	}
	if err := cmd.Start(); err != nil {
		return nil, "", err
	}
	process := cmd.Process
	t.Cleanup(func() { _ = process.Kill() })
	line, _ := bufio.NewReader(stderr).ReadString('\n')
	go func() { _, _ = io.Copy(io.Discard, stderr) }() // a full pipe would block the program, and a collected one kill it
	_, addr, found := strings.Cut(strings.TrimSpace(line), "listening at ")
	if !found {
		return nil, "", errors.New(line)
	}
	return cmd, addr, nil
}

// begin sends the head of a payment and returns when the service waits for its body.
func begin(t *testing.T, addr string) (net.Conn, *bufio.Reader) {
	conn, err := net.Dial("tcp", addr)
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	require.NoError(t, conn.SetDeadline(time.Now().Add(testkit.Patience)))
	_, err = fmt.Fprintf(conn, "POST /payments HTTP/1.1\r\nHost: x\r\nAuthorization: Basic YW5uOg==\r\n"+
		"Idempotency-Key: k\r\nContent-Length: %d\r\nExpect: 100-continue\r\n\r\n", len(fiveDollars))
	require.NoError(t, err)
	answers := bufio.NewReader(conn)
	line, err := answers.ReadString('\n')
	require.NoError(t, err)
	require.Contains(t, line, "100 Continue")
	return conn, answers
}

func TestSIGTERMLetsAPaymentEnd(t *testing.T) {
	cmd, addr, err := start(t, "-grace", testkit.Patience.String())
	require.NoError(t, err)
	conn, answers := begin(t, addr)
	require.NoError(t, cmd.Process.Signal(syscall.SIGTERM))
	testkit.Eventually(t, "it no longer listens", func() bool {
		conn, err := net.Dial("tcp", addr)
		return err != nil || conn.Close() != nil
	})
	_, err = io.WriteString(conn, fiveDollars)
	require.NoError(t, err)
	all, err := io.ReadAll(answers)
	require.NoError(t, err)
	assert.Contains(t, string(all), "201 Created")
	assert.NoError(t, cmd.Wait())
}

func TestSIGTERMDoesNotWaitForever(t *testing.T) {
	cmd, addr, err := start(t, "-grace", "100ms")
	require.NoError(t, err)
	begin(t, addr)
	require.NoError(t, cmd.Process.Signal(syscall.SIGTERM))
	assert.EqualError(t, cmd.Wait(), "exit status 1", "it has given up on the payment")
}

func TestAPaymentOutlastsItsClient(t *testing.T) {
	s, err := open(t.Context(), filepath.Join(testkit.SQLiteDir(t), "payments.db"), true)
	require.NoError(t, err)
	defer s.closeStore()
	ctx, hangUp := context.WithCancel(t.Context())
	defer hangUp()
	r := httptest.NewRequestWithContext(ctx, http.MethodPost, "/payments", nil)
	r.SetBasicAuth("ann", "")
	r.Header.Set("Idempotency-Key", "k1")
	w := httptest.NewRecorder()
	s.handler(func(http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			hangUp()
			assert.NoError(t, r.Context().Err())
			w.WriteHeader(http.StatusCreated)
		})
	}).ServeHTTP(w, r)
	assert.Equal(t, http.StatusCreated, w.Code)
}

// The scenes of the demo, against PostgreSQL. A failure after the payment undoes it there.
func TestOnPostgres(t *testing.T) {
	dsn := testkit.PostgresDatabase(t)
	for _, atProvider := range []bool{false, true} {
		s, err := open(t.Context(), dsn, atProvider)
		require.NoError(t, err)
		server := httptest.NewServer(s.handler(faulty))
		for i, scene := range scenes {
			c := &client{url: server.URL + "/payments", user: fmt.Sprint("user", i, atProvider)}
			scene.play(c)
			made, err := s.book.list(t.Context(), c.user)
			assert.NoError(t, err)
			assert.Len(t, made, scene.payments, "%s: %s", scene.what, c.summary())
		}
		server.Close()
		require.NoError(t, s.closeClaims(t.Context()))
		s.closeStore()
	}
}
