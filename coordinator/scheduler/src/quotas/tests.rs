//! Examples and seeded properties of quotas.
