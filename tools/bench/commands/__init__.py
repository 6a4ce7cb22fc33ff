"""The command line of the benchmarks, by subject. Each module adds its commands to `common.main`."""
