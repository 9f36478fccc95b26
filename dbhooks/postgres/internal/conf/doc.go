// Package conf parses and formats PostgreSQL's configuration files and the values of its settings.
package conf
