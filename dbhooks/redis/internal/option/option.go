// Package option names the keys of dbhooks.Config.Extra. Package redis exports and describes them.
package option

const (
	ConfigFile    = "config_file"
	Connect       = "connect"
	TLSCA         = "tls_ca_file"
	TLSCert       = "tls_cert_file"
	TLSKey        = "tls_key_file"
	TLSServerName = "tls_server_name"
)
