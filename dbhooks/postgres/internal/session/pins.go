package session

import (
	"context"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/internal/host/hostname"
)

// PostgreSQL resolves host names itself. While DNS is failing, a name is pinned to its last known
// addresses. A pin is a file with the name and the addresses, so that the generated configuration
// is the same in every process and does not change with each answer of DNS.
const (
	listenPinName = "ferryman-listen-addresses"
	sourcePinName = "ferryman-source-addresses"
)

// PinListen decides how the server that is about to start finds the address to listen on.
func (d *Dialer) PinListen(ctx context.Context) {
	host, _, _ := net.SplitHostPort(d.cfg.Bind())
	d.pin(listenPinName, host, hostname.LocalFallback(ctx, host))
}

// PinSource decides how the WAL receiver finds the server at from. A change restarts the receiver,
// so a standby that is streaming from that server should be left alone.
func (d *Dialer) PinSource(ctx context.Context, from string) {
	host, _, _ := net.SplitHostPort(from)
	d.pin(sourcePinName, host, hostname.Fallback(ctx, host))
}

// UnpinMovedSource removes the pin of a source whose name DNS has since moved elsewhere. The WAL
// receiver would otherwise keep streaming from the previous host.
func (d *Dialer) UnpinMovedSource(from string) {
	host, _, _ := net.SplitHostPort(from)
	pinned, now := d.pinned(sourcePinName, host), hostname.Strings(hostname.Remembered(host))
	if len(pinned) > 0 && len(now) > 0 && !slices.ContainsFunc(pinned, func(a string) bool { return slices.Contains(now, a) }) {
		d.pin(sourcePinName, host, nil)
	}
}

// pin ignores errors, as on a full disk: PostgreSQL is then left with DNS or the previous pin.
func (d *Dialer) pin(file, host string, addresses []netip.Addr) {
	if len(addresses) == 0 {
		_ = fsutil.RemoveFiles(d.cfg.Dir, file)
		return
	}
	text := host + " " + strings.Join(hostname.Strings(addresses), " ") + "\n"
	_ = fsutil.Generate(filepath.Join(d.cfg.Dir, file), []byte(text))
}

func (d *Dialer) pinned(file, host string) []string {
	text, _ := os.ReadFile(filepath.Join(d.cfg.Dir, file)) // usually missing
	if words := strings.Fields(string(text)); len(words) > 1 && words[0] == host {
		return words[1:]
	}
	return nil
}

// WithListenPin returns a value of listen_addresses with the pinned name replaced by its addresses.
func (d *Dialer) WithListenPin(list string) string {
	hosts := strings.Split(list, ",")
	for i, host := range hosts {
		if addresses := d.pinned(listenPinName, strings.TrimSpace(host)); addresses != nil {
			hosts[i] = strings.Join(addresses, ",")
		}
	}
	return strings.Join(hosts, ",")
}

// HostOptions returns the libpq options with which a tool reaches host now, and fails within a
// minute of losing it. By default a tool that only reads would wait for two hours.
func HostOptions(ctx context.Context, host string) []conf.Setting {
	return append(hostOptions(host, hostname.Strings(hostname.Fallback(ctx, host))),
		conf.Set("keepalives_idle", "5"), conf.Set("keepalives_interval", "5"), conf.Set("keepalives_count", "11"),
		conf.Set("tcp_user_timeout", "60000"), conf.Set("connect_timeout", "60"))
}

// hostOptions makes libpq try the addresses and then DNS. Each attempt has the name as its host,
// which libpq verifies in the certificate and the WAL receiver reports as its source.
func hostOptions(host string, addresses []string) []conf.Setting {
	if len(addresses) == 0 {
		return []conf.Setting{conf.Set("host", host)}
	}
	return []conf.Setting{
		conf.Set("host", strings.Join(slices.Repeat([]string{host}, len(addresses)+1), ",")),
		conf.Set("hostaddr", strings.Join(addresses, ",")+","),
	}
}
