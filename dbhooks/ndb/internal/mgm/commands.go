package mgm

import (
	"context"
	"errors"
	"fmt"
)

// nodeCommand sends a command whose first argument is a node ID.
func (c *Client) nodeCommand(ctx context.Context, command, reply string, node int, args ...arg) error {
	if node < 1 { // some commands take 0 for all nodes
		return fmt.Errorf("cannot send %q: %d is not a node ID", command, node)
	}
	args = append([]arg{{"node", node}}, args...)
	_, err := c.command(ctx, request{command: command, args: args, reply: reply}, commandTimeout)
	return err
}

// Stop shuts a data or management node down gracefully. Check Status.CanStop first. Success means
// that the request was accepted; the process may still be running.
func (c *Client) Stop(ctx context.Context, node int) error {
	return c.nodeCommand(ctx, "stop v2", "stop reply", node, arg{"abort", 0})
}

// StopAll shuts all data nodes down together, after a global checkpoint that makes every commit
// durable. The management nodes keep running.
func (c *Client) StopAll(ctx context.Context) error {
	_, err := c.command(ctx, request{
		command: "stop all", args: []arg{{"abort", 0}, {"stop", "db"}}, reply: "stop reply",
	}, commandTimeout)
	return err
}

// ReloadConfig makes a management node read config.ini from path, on its own host, and distribute
// it to the other management nodes, all of which must be running. Data nodes keep their
// configuration until they restart.
func (c *Client) ReloadConfig(ctx context.Context, path string) error {
	_, err := c.command(ctx, request{
		command: "reload config", args: []arg{{"config_filename", path}}, reply: "reload config reply",
	}, commandTimeout)
	return err
}

// CreateNodeGroup forms a node group of started data nodes that have none, and returns its number.
func (c *Client) CreateNodeGroup(ctx context.Context, nodes ...int) (int, error) {
	if len(nodes) == 0 {
		return NoGroup, errors.New("cannot create a node group without nodes")
	}
	reply, err := c.command(ctx, request{
		command: "create nodegroup", args: []arg{{"nodes", NodeList(nodes, " ")}},
		reply: "create nodegroup reply",
	}, commandTimeout)
	if err != nil {
		return NoGroup, err
	}
	group, err := reply.number("ng")
	if err != nil {
		return NoGroup, err
	}
	return int(group), nil
}

// StartBackup takes a native backup and returns once it is complete. If id is 0, the cluster
// chooses the ID. Only ctx limits the wait, and canceling it does not abort the backup.
func (c *Client) StartBackup(ctx context.Context, id uint32) error {
	req := request{command: "start backup", args: []arg{{"completed", 2}}, reply: "start backup reply"}
	if id != 0 {
		req.args = append(req.args, arg{"backupid", id})
	}
	reply, err := c.command(ctx, req, 0)
	if err == nil {
		_, err = reply.number("id")
	}
	return err
}

// EnterSingleUser makes the data nodes refuse every API node but the one with the given ID.
func (c *Client) EnterSingleUser(ctx context.Context, api int) error {
	_, err := c.command(ctx, request{
		command: "enter single user", args: []arg{{"nodeId", api}}, reply: "enter single user reply",
	}, commandTimeout)
	return err
}

// ExitSingleUser admits all API nodes again.
func (c *Client) ExitSingleUser(ctx context.Context) error {
	_, err := c.command(ctx, request{command: "exit single user", reply: "exit single user reply"}, commandTimeout)
	return err
}

// The remaining commands exist only in RonDB; NDB rejects them as unknown. They only inform the
// running nodes, and may be repeated. The served configuration is changed by ndb_mgm.

// Activate allows a deactivated node to connect.
func (c *Client) Activate(ctx context.Context, node int) error {
	return c.nodeCommand(ctx, "activate", "activate reply", node)
}

// Deactivate keeps a node from connecting. It does not stop one that is running.
func (c *Client) Deactivate(ctx context.Context, node int) error {
	return c.nodeCommand(ctx, "deactivate", "deactivate reply", node)
}
