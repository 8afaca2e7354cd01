//! A heavy day: long commands, flushes and expiry beside other clients.
