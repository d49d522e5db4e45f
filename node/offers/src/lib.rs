//! BOLT 12 offers, invoices and onion messages, without I/O.
