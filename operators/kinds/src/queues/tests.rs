//! Tests of the validation and the conversion of queues.
