"""Muster's model server. It speaks the V1 and V2 inference protocols over HTTP and gRPC."""
