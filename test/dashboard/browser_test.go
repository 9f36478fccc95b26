//go:build e2e

// Package dashboard tests the web dashboard in Chromium, and the Grafana dashboard in Prometheus.
package dashboard

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"ferryman/demo/sandbox"
	"ferryman/test/internal/harness"
)

// screenshotsEnv names a directory in which the tests save their screenshots.
const screenshotsEnv = "FERRYMAN_SCREENSHOTS"

// WebDriver's codes for keys.
const (
	keyTab   = "\ue004"
	keyEnter = "\ue007"
	keyDown  = "\ue015"
)

// browser is a WebDriver session of a headless Chromium with a new profile.
type browser struct {
	t       testing.TB
	session string // its URL
}

// newBrowser starts Chromium. The test fails if a page throws an exception or violates its content
// security policy.
func newBrowser(t testing.TB) *browser {
	t.Helper()
	chromium, err := exec.LookPath("chromium")
	if _, missing := exec.LookPath("chromedriver"); err != nil || missing != nil {
		t.Skip("needs chromium and chromedriver, which scripts/lab/test installs")
	}
	b := &browser{t: t, session: startDriver(t) + "/session"}
	args := []string{
		"--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
		"--disable-component-update", "--disable-sync", "--disable-dev-shm-usage", "--hide-scrollbars",
		"--font-render-hinting=none", "--disable-lcd-text",
		"--force-prefers-reduced-motion",                       // animations cost much CPU without a GPU
		"--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.*", // the page must work without the internet
	}
	if os.Geteuid() == 0 {
		args = append(args, "--no-sandbox") // Chromium does not start as root otherwise
	}
	var created struct{ SessionID string }
	b.call("POST", "", object{"capabilities": object{"alwaysMatch": object{
		"goog:chromeOptions":  object{"binary": chromium, "args": args},
		"acceptInsecureCerts": true, // the tests' own
		"goog:loggingPrefs":   object{"browser": "SEVERE"},
		"timeouts":            object{"script": sandbox.Timeout.Milliseconds()},
	}}}, &created)
	b.session += "/" + created.SessionID
	t.Cleanup(func() {
		defer b.call("DELETE", "", object{}, nil)
		for _, message := range b.consoleErrors() {
			t.Errorf("the browser's console says: %s", message)
		}
	})
	b.resize(1440, 900)
	return b
}

// startDriver starts chromedriver on a port of its choice, and returns its URL.
func startDriver(t testing.TB) string {
	t.Helper()
	// The profile holds a socket, whose path must be shorter than those of t.TempDir.
	dir, err := os.MkdirTemp("", "chromium")
	must(t, err)
	output, err := os.Create(filepath.Join(dir, "output"))
	must(t, err)
	defer output.Close()
	driver := exec.Command("chromedriver", "--port=0")
	driver.Stdout, driver.Env = output, append(os.Environ(), "TMPDIR="+dir, "HOME="+dir)
	driver.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	must(t, driver.Start())
	t.Cleanup(func() {
		_ = syscall.Kill(-driver.Process.Pid, syscall.SIGKILL)
		_ = driver.Wait()
		_ = os.RemoveAll(dir)
	})
	var port int
	pageWait.Until(t, "chromedriver starts", func() error {
		printed, _ := os.ReadFile(output.Name())
		_, rest, _ := strings.Cut(string(printed), "successfully on port ")
		_, err := fmt.Sscanf(rest, "%d.", &port)
		return err
	})
	return fmt.Sprint("http://127.0.0.1:", port)
}

type object = map[string]any

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// pageWait polls the browser and the servers behind it.
var pageWait = harness.Wait{Timeout: sandbox.Timeout, Interval: 100 * time.Millisecond}

// call sends a WebDriver command, and decodes its value into result unless that is nil.
func (b *browser) call(method, path string, parameters object, result any) {
	b.t.Helper()
	body, err := json.Marshal(parameters)
	must(b.t, err)
	if parameters == nil {
		body = nil
	}
	request, err := http.NewRequest(method, b.session+path, bytes.NewReader(body))
	must(b.t, err)
	response, err := http.DefaultClient.Do(request)
	must(b.t, err)
	defer response.Body.Close()
	body, err = io.ReadAll(response.Body)
	if err != nil || response.StatusCode != http.StatusOK {
		b.t.Fatalf("%s %s %v: %v %.500s", method, path, parameters, err, body)
	}
	must(b.t, json.Unmarshal(body, &struct{ Value any }{result}))
}

// devTools sends a command of the Chrome DevTools Protocol.
func (b *browser) devTools(command string, parameters object, result any) {
	b.t.Helper()
	b.call("POST", "/goog/cdp/execute", object{"cmd": command, "params": parameters}, result)
}

// consoleErrors returns the errors since the last call, apart from failed requests, which the
// tests provoke.
func (b *browser) consoleErrors() (messages []string) {
	var entries []struct{ Source, Message string }
	b.call("POST", "/se/log", object{"type": "browser"}, &entries)
	for _, e := range entries {
		if e.Source != "network" {
			messages = append(messages, e.Message)
		}
	}
	return messages
}

func (b *browser) open(url string) {
	b.t.Helper()
	b.call("POST", "/url", object{"url": url}, nil)
}

func (b *browser) resize(width, height int) {
	b.t.Helper()
	b.devTools("Emulation.setDeviceMetricsOverride",
		object{"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600}, nil)
}

// prefer sets the operating system's colour scheme, light or dark.
func (b *browser) prefer(scheme string) {
	b.t.Helper()
	b.devTools("Emulation.setEmulatedMedia",
		object{"features": []object{{"name": "prefers-color-scheme", "value": scheme}}}, nil)
}

// eval returns the value of a JavaScript expression, or of its promise. It may use $ for
// querySelector, and $$ for an array of all matches.
func eval[T any](b *browser, expression string, args ...any) (result T) {
	b.t.Helper()
	const helpers = "const $ = (s) => document.querySelector(s), $$ = (s) => [...document.querySelectorAll(s)];"
	b.call("POST", "/execute/sync",
		object{"script": helpers + "return " + expression, "args": append([]any{}, args...)}, &result)
	return result
}

// texts returns the visible text of each element that matches, with its white space collapsed.
func (b *browser) texts(selector string) []string {
	b.t.Helper()
	return eval[[]string](b, `$$(arguments[0]).map((e) => e.innerText.replace(/\s+/g, " ").trim())`, selector)
}

// await waits until the elements that match the selector exist and contain each wanted text.
func (b *browser) await(selector string, wanted ...string) {
	b.t.Helper()
	pageWait.Until(b.t, selector, func() error {
		all := b.texts(selector)
		if len(all) == 0 {
			return fmt.Errorf("no such element; the page says %q", b.texts("body"))
		}
		for _, want := range wanted {
			if !strings.Contains(strings.Join(all, " | "), want) {
				return fmt.Errorf("got %q, want %q", all, want)
			}
		}
		return nil
	})
}

// awaitTrue waits until a JavaScript expression is true.
func (b *browser) awaitTrue(expression string, args ...any) {
	b.t.Helper()
	pageWait.Until(b.t, expression, func() error {
		if !eval[bool](b, "!!("+expression+")", args...) {
			return errors.New("it is false")
		}
		return nil
	})
}

func (b *browser) click(selector string) {
	b.t.Helper()
	b.await(selector)
	var element map[string]string
	b.call("POST", "/element", object{"using": "css selector", "value": selector}, &element)
	for _, id := range element {
		b.call("POST", "/element/"+id+"/click", object{}, nil)
	}
}

// press types keys into whichever element has the focus.
func (b *browser) press(keys string) {
	b.t.Helper()
	var actions []object
	for _, key := range keys {
		actions = append(actions,
			object{"type": "keyDown", "value": string(key)}, object{"type": "keyUp", "value": string(key)})
	}
	b.call("POST", "/actions", object{"actions": []object{{"type": "key", "id": "keyboard", "actions": actions}}}, nil)
}

// settle waits until the page has been laid out and painted.
func (b *browser) settle() {
	b.t.Helper()
	eval[any](b, `(async () => { for (let i = 0; i < 4; i++) await new Promise(requestAnimationFrame); })()`)
}

// screenshot saves the top height pixels of the page, or the whole page if height is zero. It does
// nothing unless screenshotsEnv is set.
func (b *browser) screenshot(name string, height int) {
	b.t.Helper()
	dir := os.Getenv(screenshotsEnv)
	if dir == "" {
		return
	}
	b.settle()
	size := eval[[2]int](b, "[innerWidth, document.documentElement.scrollHeight]")
	if height != 0 {
		size[1] = height
	}
	var image struct{ Data []byte }
	b.devTools("Page.captureScreenshot", object{"captureBeyondViewport": true,
		"clip": object{"x": 0, "y": 0, "width": size[0], "height": size[1], "scale": 1}}, &image)
	must(b.t, os.WriteFile(filepath.Join(dir, name+".png"), image.Data, 0o644))
}

// watch records every text that the elements that match will have, and returns a function that
// lists them. It sees what is too brief for a poll.
func (b *browser) watch(selector string) (seen func() string) {
	b.t.Helper()
	eval[any](b, `((selector) => {
		const texts = (window.seen ??= {})[selector] = new Set();
		new MutationObserver(() => $$(selector).forEach((e) => texts.add(e.textContent)))
			.observe(document.body, { subtree: true, childList: true, characterData: true });
	})(arguments[0])`, selector)
	return func() string { return eval[string](b, `[...window.seen[arguments[0]]].join(" | ")`, selector) }
}

// assertLacks fails the test if text contains any of the unwanted ones.
func assertLacks(t testing.TB, text string, unwanted ...string) {
	t.Helper()
	for _, one := range unwanted {
		if strings.Contains(text, one) {
			t.Errorf("the page says %q in %q", one, text)
		}
	}
}

// assertNothingHealthy fails the test if anything is drawn in green, or a summary claims health.
func (b *browser) assertNothingHealthy() {
	b.t.Helper()
	green := eval[[]string](b, `$$("body *").filter((e) => e.checkVisibility()).filter((e) => {
		const style = getComputedStyle(e);
		return [style.color, style.backgroundColor, style.borderTopColor].some((color) => {
			const [r, g, b] = color.match(/[\d.]+/g).map((v) => v * (color.startsWith("rgb") ? 1 : 255));
			return g > r + 30 && g > b + 30;
		}) && !e.closest("#connection");
	}).map((e) => e.outerHTML.slice(0, 120))`)
	if len(green) > 0 {
		b.t.Errorf("%d elements are green, such as %s", len(green), green[0])
	}
	for _, text := range append(b.texts(".cluster, .fleet"), eval[string](b, "document.title")) {
		if lower := strings.ToLower(text); strings.Contains(lower, "healthy") || strings.Contains(text, "Available") {
			b.t.Errorf("the page says %q", text)
		}
	}
}
