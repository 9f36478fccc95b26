package ndb

import (
	"cmp"
	"encoding/json"
	"errors"
	"net/netip"

	"ferryman/dbhooks/ndb/internal/option"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/model"
)

var (
	errRESTLacksTLS = errors.New("the REST server cannot connect to nodes that require TLS; to use the role rest, set " +
		`RequireTls to "false" in the parameters of management and data, and protect their ports with the firewall ` +
		"rules that `ferryman review` prints")
	errRESTAwaitsRollout = errors.New("the REST server cannot connect while a node still requires TLS; turn RequireTls " +
		"off first, and add the role rest once that rollout is complete")
)

// rondisConsent is Ferryman's own parameter. The REST server does not get it.
const rondisConsent = "Rondis.InsecureAllowAll"

const rondisWarning = "the Redis interface Rondis has no authentication, so anyone who reaches its port can read and change its data; " +
	"set Rondis.ServerIP to 127.0.0.1, or restrict the port with a firewall and set " + rondisConsent + ` to "true"`

// checkRESTRole returns why the cluster s must not get the REST servers of next.
func checkRESTRole(p product.Product, s model.State, next model.Database) (errs []error) {
	if next.Roles[RoleREST].Count == 0 {
		return nil
	}
	topology, parameters := s.Topology, next.Target().Parameters
	if topology == nil {
		topology = &model.Topology{TLS: securesNodes(p, next, cmp.Or(s.Format, model.FormatRonDB))}
	}
	deployed, exists := s.Complete[model.PartDatabase]
	if requiresTLS(topology, parameters) {
		errs = append(errs, errRESTLacksTLS)
	} else if exists && requiresTLS(topology, deployed.Target.Parameters) {
		errs = append(errs, errRESTAwaitsRollout)
	}
	if exposesRondis(parameters) {
		errs = append(errs, errors.New(rondisWarning))
	}
	return errs
}

// requiresTLS reports whether a client needs a certificate to join the cluster.
func requiresTLS(t *model.Topology, parameters map[string]string) bool {
	return option.RequiresTLS(t, parameters, RoleManagement) || option.RequiresTLS(t, parameters, RoleData)
}

// exposesRondis reports whether the parameters open Rondis to other hosts without consent.
func exposesRondis(parameters map[string]string) bool {
	var config struct {
		Rondis struct {
			Enable   bool
			ServerIP string
		}
	}
	// A parameter can be a whole JSON object. The server itself rejects invalid values.
	root, _ := restConfig(parameters, map[string]any{})
	text, _ := json.Marshal(root)
	_ = json.Unmarshal(text, &config)
	addr, _ := netip.ParseAddr(config.Rondis.ServerIP)
	return config.Rondis.Enable && !addr.IsLoopback() && !option.IsOn(parameters, RoleREST, rondisConsent)
}
