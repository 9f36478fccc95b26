// Package identity authenticates the nodes of a cluster. It provides the cluster's certificate
// authority (CA), node certificates, mutual TLS, and the join tokens with which new nodes enroll.
//
// A node is identified by the URI ferryman://<cluster id>/node/<node name> in its certificate. Host
// names and addresses are never used, so they can change without a new certificate.
package identity
