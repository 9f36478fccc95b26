package postgres

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/text/unicode/norm"
)

// acceptedPasswords are the last two passwords that the primary accepted. The password file and the
// role never change at the same instant, and a standby's role changes later still.
type acceptedPasswords struct {
	mu               sync.Mutex
	latest, previous string
}

func (a *acceptedPasswords) accept(password string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if password != a.latest {
		a.latest, a.previous = password, a.latest
	}
}

func (a *acceptedPasswords) get() (latest, previous string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.latest, a.previous
}

// password returns the password for the WAL receiver and PostgreSQL's tools, which try only one.
func (e *Engine) password() string {
	latest, _ := e.passwords.get()
	return cmp.Or(latest, e.savedPassword(), e.cfg.CurrentPassword())
}

// savedPassword returns the password in the WAL receiver's passfile, which outlives the agent.
func (e *Engine) savedPassword() string {
	if e.cfg.Dir == "" || e.cfg.Password == "" {
		return ""
	}
	raw, _ := os.ReadFile(filepath.Join(e.cfg.Dir, passwordName)) // absent before the first start
	line, ok := strings.CutPrefix(string(raw), "*:*:*:*:")
	if !ok {
		return ""
	}
	return strings.NewReplacer(`\\`, `\`, `\:`, `:`, "\n", "").Replace(line)
}

// candidatePasswords returns the passwords to try, starting with the configured one.
func (e *Engine) candidatePasswords() []string {
	latest, previous := e.passwords.get()
	all := []string{e.cfg.CurrentPassword()}
	for _, password := range []string{all[0], latest, e.savedPassword(), cmp.Or(previous, e.cfg.Password)} {
		// PostgreSQL normalizes some characters that pgconn does not.
		for _, form := range []string{password, norm.NFKC.String(password)} {
			if form != "" && !slices.Contains(all, form) {
				all = append(all, form)
			}
		}
	}
	return all
}

func samePassword(a, b string) bool { return norm.NFKC.String(a) == norm.NFKC.String(b) }

// loginEvery is how often a working login is tested. An open session does not notice a lockout.
const loginEvery = 30 * time.Second

// tendLogin tests the configured login, and keeps the passfile at the password that the primary
// accepts. While either needs attention, it does so in every round.
func (e *Engine) tendLogin(ctx context.Context, st state) error {
	current := e.cfg.CurrentPassword()
	rotating := !samePassword(e.password(), current)
	if rotating || e.monitor.loginError() != nil || time.Since(e.upkeep.loggedIn) >= loginEvery {
		e.upkeep.loggedIn = time.Now()
		e.testLogin(ctx, st)
	}
	if from := st.upstream(); rotating && from != "" {
		ctx, cancel := context.WithTimeout(ctx, slotsTime)
		defer cancel()
		if c, err := e.loginAnyDatabase(ctx, from, e.user()); err == nil {
			c.Close()
		} else if hasCode(err, invalidPassword, notAuthorized) {
			e.passwords.accept(current) // nothing works, so the operator's file is the best guess
		}
	}
	if e.savedPassword() == e.password() {
		return nil
	}
	return e.savePassword()
}

var errOldPassword = errors.New("the server rejects the password in database.password_file, so the " +
	"agent uses the previous one; finish the password change by setting the new password with ALTER ROLE " +
	"on the primary")

func (e *Engine) testLogin(ctx context.Context, st state) {
	ctx, cancel := context.WithTimeout(ctx, slotsTime)
	defer cancel()
	// Also test the address that the standbys use, if the agent uses another.
	for _, addr := range slices.Compact([]string{e.cfg.Address, e.localAddress()}) {
		c, err := e.reach(ctx, addr)
		if isNotListening(err) || isStartingOrStopping(err) {
			continue
		}
		if err == nil {
			c.Close()
			if st.upstream() == "" && addr == e.cfg.Address {
				e.passwords.accept(c.password)
			}
			if !samePassword(c.password, e.cfg.CurrentPassword()) {
				err = errOldPassword
			}
		}
		if err != nil {
			e.monitor.setLoginError(err)
			return
		}
	}
	e.monitor.setLoginError(nil)
}
