"""Observes a training for its findings and curves (docs/development/adr/0089-findings.md)."""
