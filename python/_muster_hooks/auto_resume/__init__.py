"""`--auto-resume`, which is explained in docs/development/adr/0090-auto-resume.md."""
