package conf

// Keys in dbhooks.Config.Extra.
const (
	OptionConfigFile    = "config_file"
	OptionPGData        = "pgdata"
	OptionConnect       = "connect"
	OptionTLSCA         = "tls_ca_file"
	OptionTLSCert       = "tls_cert_file"
	OptionTLSKey        = "tls_key_file"
	OptionTLSServerName = "tls_server_name"
	OptionLocale        = "locale"
	OptionEncoding      = "encoding"
	OptionChecksums     = "data_checksums"
	OptionCloneCommand  = "clone_command"
	OptionCloneFrom     = "clone_from"
	OptionCloneMaxRate  = "clone_max_rate"
	OptionVerifyDir     = "verify_dir"
	OptionUnit          = "unit"
)
