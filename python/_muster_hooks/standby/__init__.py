"""Standby interpreters, which run a program's leading imports before its restart needs them."""
