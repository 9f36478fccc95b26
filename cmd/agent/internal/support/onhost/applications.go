package onhost

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"

	"ferryman/agent/database"
	"ferryman/cmd/agent/internal/support/clients"
	"ferryman/dbhooks"
	"ferryman/dbhooks/engine"
	"ferryman/internal/host/hostname"
	"ferryman/model"
)

// ApplicationName needs no quoting in SQL, pg_hba.conf or a URL.
var ApplicationName = regexp.MustCompile(`^[a-z_][a-z0-9_]{0,62}$`)

// Application holds the arguments of engine.Applications.
type Application struct {
	Address  string `json:"address"`
	Name     string `json:"name,omitempty"`
	Password string `json:"password,omitempty"`
	Reset    bool   `json:"reset,omitempty"`
	// Reads is the database of a read-only role.
	Reads string `json:"reads,omitempty"`
	// PooledDriver names the driver whose settings the role gets.
	PooledDriver string `json:"pooledDriver,omitempty"`
	// Login is the argument of CheckLogin.
	Login engine.Login `json:"login,omitzero"`
}

// The methods of engine.Applications.
var (
	AccessRules = Func[Application, []string]{name: "AccessRules",
		run: withEngine(func(ctx context.Context, db engine.Applications, a Application) ([]string, error) {
			return db.AccessRules(ctx, a.Address)
		})}
	CheckApplication = Func[Application, bool]{name: "CheckApplication",
		run: withEngine(func(ctx context.Context, db engine.Applications, a Application) (bool, error) {
			return db.CheckApplication(ctx, a.Address, a.Name, a.Reset)
		})}
	CreateApplication = Func[Application, bool]{name: "CreateApplication",
		run: withEngine(func(ctx context.Context, db engine.Applications, a Application) (bool, error) {
			if !ApplicationName.MatchString(a.Name) {
				return false, fmt.Errorf("%w: %q is not a name for an application", model.ErrInvalid, a.Name)
			}
			var settings map[string]string
			for _, d := range clients.Drivers {
				if d.Name == a.PooledDriver {
					settings = d.Settings
				}
			}
			return db.CreateApplication(ctx, a.Address, a.Name, a.Password, a.Reset, settings)
		}),
		event: Application.command}
	CheckLogin = Func[Application, None]{name: "CheckLogin",
		run: withEngine(func(ctx context.Context, db engine.Applications, a Application) (None, error) {
			return None{}, db.CheckLogin(ctx, a.Address, a.Login)
		})}
	// An older agent would ignore Reads and create an owner, so readers have their own functions.
	CheckReader = Func[Application, bool]{name: "CheckReader",
		run: withEngine(func(ctx context.Context, db engine.Applications, a Application) (bool, error) {
			return db.CheckReader(ctx, a.Address, a.Name, a.Reads, a.Reset)
		})}
	CreateReader = Func[Application, bool]{name: "CreateReader",
		run: withEngine(func(ctx context.Context, db engine.Applications, a Application) (bool, error) {
			if !ApplicationName.MatchString(a.Name) || !ApplicationName.MatchString(a.Reads) {
				return false, fmt.Errorf("%w: %q or %q is not a name for an application", model.ErrInvalid, a.Name, a.Reads)
			}
			return db.CreateReader(ctx, a.Address, a.Name, a.Reads, a.Password, a.Reset)
		}),
		event: Application.command}
)

// command returns the command that asks for a, for the cluster's events.
func (a Application) command() string {
	text := "`app create "
	if a.Reset {
		text += "--new-password "
	}
	if a.Reads != "" {
		text += "--read-only " + a.Reads + " "
	}
	return text + a.Name + "`"
}

// FindSubnets is clients.FindSubnets for this host and the given HOST:PORT addresses.
var FindSubnets = Func[[]string, clients.Subnets]{name: "FindSubnets",
	run: func(ctx context.Context, _ Host, addresses []string) (none clients.Subnets, _ error) {
		interfaces, err := net.InterfaceAddrs()
		if err != nil {
			return none, fmt.Errorf("cannot list this host's subnets: %w", err)
		}
		var own []netip.Prefix
		for _, address := range interfaces {
			if subnet, err := netip.ParsePrefix(address.String()); err == nil {
				own = append(own, subnet)
			}
		}
		databases := map[string][]netip.Addr{}
		for _, address := range addresses {
			host, _, _ := net.SplitHostPort(address)
			databases[address], _ = hostname.Lookup(ctx, host) // it is then not known to be inside
		}
		return clients.FindSubnets(own, databases), nil
	}}

// withEngine opens the host's engine for f. An agent logs in only at a member, because
// another server could learn the agent's password.
func withEngine[Out any](
	f func(context.Context, engine.Applications, Application) (Out, error),
) func(context.Context, Host, Application) (Out, error) {
	return func(ctx context.Context, h Host, a Application) (none Out, _ error) {
		cfg, err := h.Config()
		if err != nil {
			return none, err
		}
		for _, db := range cfg.All() {
			e, err := database.OpenEngine(ctx, db)
			if err != nil {
				return none, err
			}
			if applications, ok := e.(engine.Applications); ok {
				cluster, err := dbhooks.ReadClusterInfo(db.DataDir)
				if err != nil {
					return none, err
				}
				if h.isAgent && !slices.Contains(cluster.Members, a.Address) {
					return none, fmt.Errorf("%w: %q is not the address of a member's database", model.ErrRefused, a.Address)
				}
				return f(ctx, applications, a)
			}
		}
		return none, fmt.Errorf("%w: this node runs no PostgreSQL; run the command on one that does", model.ErrRefused)
	}
}
