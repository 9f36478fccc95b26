package config

// Names of the built-in engines, kept for programs that import this package. Ferryman itself
// consults the engines' descriptors, and new engines are not added here.
const (
	EngineDemodb     = "demodb"
	EngineRedis      = "redis"
	EnginePostgreSQL = "postgresql"
	EngineExec       = "exec"
)
