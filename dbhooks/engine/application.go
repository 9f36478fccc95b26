package engine

import "context"

// Applications is implemented by an engine that can prepare a database for an application. Its
// methods take the address of any member.
type Applications interface {
	// AccessRules returns the rules of a server's own file, as lines for database.access.
	AccessRules(ctx context.Context, address string) ([]string, error)
	// CheckApplication reports whether the role exists, or why it would be of no use.
	CheckApplication(ctx context.Context, primary, name string, reset bool) (exists bool, err error)
	// CreateApplication creates a role and its database, unless they exist. It reports whether it
	// has set the password, which it does for an existing role only if reset is true. The role
	// gets those of settings for which it has no value.
	CreateApplication(ctx context.Context, primary, name, password string, reset bool, settings map[string]string) (bool, error)
	// CheckReader and CreateReader are their counterparts for a role that may only read an existing
	// database.
	CheckReader(ctx context.Context, primary, name, database string, reset bool) (exists bool, err error)
	CreateReader(ctx context.Context, primary, name, database, password string, reset bool) (bool, error)
	// CheckLogin returns why an application could not log in. Its role and database need not exist
	// yet, unless the login has a password, which is then tried.
	CheckLogin(ctx context.Context, primary string, l Login) error
}

// Login describes an application's connections.
type Login struct {
	Role     string `json:"role"`
	Database string `json:"database"`
	Password string `json:"password,omitempty"`
	// KeepsPassword reports that the role exists, and gets no new password.
	KeepsPassword bool `json:"keepsPassword,omitempty"`
	// Networks are the application's subnets, if they are known.
	Networks    []string `json:"networks,omitempty"`
	RequiresTLS bool     `json:"requiresTLS,omitempty"`
	// PoolerPort is zero for direct connections.
	PoolerPort int `json:"poolerPort,omitempty"`
}
