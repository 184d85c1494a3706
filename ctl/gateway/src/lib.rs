//! The sockets, the clock and the pages of a gateway. [`gateway_core`] makes all decisions.
