//! Tests of the placement of gangs.
