package main

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/internal/testkit"
)

const paid = "You have paid €24.00"

// rig is a shop that counts its calls, since the provider's own keys would hide a duplicate.
type rig struct {
	*shop
	t        *testing.T
	provider provider
	calls    atomic.Int32
	hold     atomic.Pointer[context.Context] // The next call waits for this context's end.
}

func newRig(t *testing.T) *rig {
	r := &rig{t: t}
	var err error
	r.shop, err = openShop(t.Context(), filepath.Join(testkit.SQLiteDir(t), "shop.db"), func(ctx context.Context, key, card string, cents int) error {
		hold := r.hold.Swap(nil)
		r.calls.Add(1)
		if hold != nil {
			<-(*hold).Done()
		}
		return r.provider.charge(ctx, key, card, cents)
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, r.db.Close()) })
	return r
}

func (r *rig) holdNextCall() (release func()) {
	ctx, cancel := context.WithCancel(r.t.Context())
	r.hold.Store(&ctx)
	return cancel
}

func (r *rig) awaitCall() {
	testkit.Eventually(r.t, "the provider is called", func() bool { return r.calls.Load() > 0 })
}

func (r *rig) expect(calls, payments int) {
	r.t.Helper()
	made := 0
	for range r.provider.payments.Range {
		made++
	}
	require.Equal(r.t, payments, made, "payments")
	require.EqualValues(r.t, calls, r.calls.Load(), "calls of the provider")
}

// visit sends a request, follows its redirects, and returns the page.
func (r *rig) visit(req *http.Request, customer string) string {
	req.AddCookie(&http.Cookie{Name: "customer", Value: customer})
	w := httptest.NewRecorder()
	r.routes().ServeHTTP(w, req)
	if w.Code == http.StatusSeeOther {
		return r.visit(httptest.NewRequest(http.MethodGet, w.Header().Get("Location"), nil), customer)
	}
	return w.Body.String()
}

func (r *rig) newCart() string {
	return r.visit(httptest.NewRequest(http.MethodPost, "/carts", nil), "a")
}

func (r *rig) submit(page, name, card string) string { return r.visit(fill(page, name, card), "a") }

// expire does to a form's key what the end of Policy.Keep does.
func (r *rig) expire(page string) {
	req := httptest.NewRequest(http.MethodGet, "/", nil)
	req.AddCookie(&http.Cookie{Name: "customer", Value: "a"})
	id := r.endpoint.ID(customer(req), attribute(page, `"key" value`))
	for _, id := range []idemstore.ID{id, idemstore.NewID("fingerprint", string(id[:]))} {
		_, err := r.runner.Store.Forget(r.t.Context(), id)
		require.NoError(r.t, err)
	}
}

func attribute(page, name string) string {
	return regexp.MustCompile(name + `="(.*?)"`).FindStringSubmatch(page)[1]
}

func fill(page, name, card string) *http.Request {
	form := url.Values{"key": {attribute(page, `"key" value`)}, "cents": {attribute(page, `"cents" value`)}, "name": {name}, "card": {card}}
	req := httptest.NewRequest(http.MethodPost, attribute(page, "action"), strings.NewReader(form.Encode()))
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	return req
}

func TestAGuestsScopeDoesNotRevealTheCookie(t *testing.T) {
	req := httptest.NewRequest(http.MethodGet, "/", nil)
	req.AddCookie(&http.Cookie{Name: "customer", Value: "secret"})
	require.Regexp(t, "^guest:[0-9a-f]{64}$", customer(req))
}

func TestAFormPaysOnce(t *testing.T) {
	r := newRig(t)
	form := r.newCart()
	receipt := r.submit(form, "<b>Zoë</b>", "good")
	require.Contains(t, receipt, "&lt;b&gt;Zoë&lt;/b&gt;. "+paid)
	require.Equal(t, receipt, r.submit(form, "<b>Zoë</b>", "good"))
	require.Equal(t, receipt, r.submit(form, "another name", "good"))
	r.expire(form)
	require.Equal(t, receipt, r.submit(form, "Zoë", "good"))
	r.expect(1, 1)
}

func TestASlowPaymentSurvivesAHangUpAndBlocksNoOtherCart(t *testing.T) {
	r := newRig(t)
	form, release := r.newCart(), r.holdNextCall()
	ctx, hangUp := context.WithCancel(t.Context())
	first := make(chan string, 1)
	go func() { first <- r.visit(fill(form, "Zoë", "good").WithContext(ctx), "a") }()
	r.awaitCall()
	hangUp()
	require.Contains(t, r.submit(r.newCart(), "Zoë", "good"), paid)
	release()
	require.Contains(t, testkit.Receive(t, "the first payment", first), paid)
	r.expect(2, 2)
}

func TestACorrectionPaysButAStaleFormDoesNot(t *testing.T) {
	r := newRig(t)
	stale := r.newCart()
	form := r.submit(stale, " ", "good")
	require.Contains(t, form, "enter your name")
	form = r.submit(strings.Replace(form, `"2400"`, `"1"`, 1), "Zoë", "good")
	require.Contains(t, form, "total has changed")
	form = r.submit(form, "Zoë", "declined")
	require.Contains(t, form, "was declined")
	r.expire(stale)
	require.Equal(t, form, r.submit(stale, "Zoë", "good"))
	require.Contains(t, r.submit(form, "Zoë", "good"), paid)
	r.expect(2, 1)
}

func TestATotalThatChangesAsThePaymentBeginsIsShownBeforeItIsCharged(t *testing.T) {
	r := newRig(t)
	mux := http.NewServeMux()
	mux.Handle("/carts/{id}/pay", r.endpoint.Handler(r.withCart(func(w http.ResponseWriter, req *http.Request, stale cart) {
		_, err := r.db.Exec(`update carts set cents = 9900 where state = 'open'`)
		require.NoError(t, err)
		r.pay(w, req, stale)
	})))
	form := r.newCart()
	req := fill(form, "Zoë", "good")
	req.AddCookie(&http.Cookie{Name: "customer", Value: "a"})
	mux.ServeHTTP(httptest.NewRecorder(), req)
	r.expect(0, 0)

	form = r.submit(form, "Zoë", "good") // a second click, which gets the same redirect
	require.Contains(t, form, "total has changed")
	require.Contains(t, r.submit(form, "Zoë", "good"), "You have paid €99.00")
	r.expect(1, 1)
	for _, cents := range r.provider.payments.Range {
		require.Equal(t, 9900, cents)
	}
}

func TestAnUnknownOutcomeKeepsItsAttempt(t *testing.T) {
	r := newRig(t)
	form := r.newCart()
	require.Contains(t, r.submit(form, "Zoë", "timeout"), "may have been charged")
	form = r.submit(form, "Zoë", "declined")
	require.Contains(t, form, "confirmed yet")
	r.expire(form)
	require.Contains(t, r.submit(form, "", "declined"), "Zoë. "+paid)
	r.expect(2, 1)
}

func TestAPendingCartIsConfirmedWithoutTheOtherFieldsOfItsForm(t *testing.T) {
	r := newRig(t)
	form := r.newCart()
	withTerms := fill(form, "Zoë", "timeout")
	withTerms.Body = io.NopCloser(io.MultiReader(withTerms.Body, strings.NewReader("&terms=on")))
	withTerms.ContentLength = -1
	require.Contains(t, r.visit(withTerms, "a"), "may have been charged")
	require.Contains(t, r.submit(form, "Zoë", "timeout"), paid)
	r.expect(2, 1)
}

func TestACartCanBePaidAfterItsDatabaseHasFailed(t *testing.T) {
	r := newRig(t)
	form := r.newCart()
	_, err := r.db.Exec(`create trigger broken before update on carts begin select raise(fail, 'broken'); end`)
	require.NoError(t, err)
	require.Contains(t, r.submit(form, "", "good"), "went wrong")
	_, err = r.db.Exec(`drop trigger broken`)
	require.NoError(t, err)
	form = r.submit(form, "Zoë", "good")
	require.Contains(t, r.submit(form, "Zoë", "good"), paid)
	r.expect(1, 1)
}

func TestARequestThatHasLostItsClaimCannotReopenACart(t *testing.T) {
	r := newRig(t)
	form, release := r.newCart(), r.holdNextCall()
	late := make(chan string, 1)
	go func() { late <- r.submit(form, "Zoë", "declined") }()
	r.awaitCall()
	r.expire(form)
	next := r.submit(form, "Zoë", "good") // which repeats the declined charge
	require.Contains(t, next, "was declined")
	require.Contains(t, r.submit(next, "Zoë", "good"), paid)
	release()
	require.Contains(t, testkit.Receive(t, "the late decline", late), paid)
	r.expect(3, 1)
}

func TestRefusalsArePagesAndLeaveTheKeyUnused(t *testing.T) {
	r := newRig(t)
	form := r.newCart()
	crossSite := fill(form, "another name", "good")
	crossSite.Header.Set("Sec-Fetch-Site", "cross-site")
	require.Contains(t, r.visit(crossSite, "a"), "accept this form")
	require.Contains(t, r.submit(form, strings.Repeat("x", 1<<20), "good"), "accept this form")
	require.Contains(t, r.visit(fill(form, "Zoë", "good"), ""), "session has ended")
	require.Contains(t, r.visit(fill(form, "Zoë", "good"), "b"), "find this cart")
	require.Contains(t, r.submit(form, "Zoë", "good"), paid)
	require.NoError(t, r.db.Close())
	require.Contains(t, r.submit(form, "Zoë", "good"), "went wrong")
	r.expect(1, 1)
}
