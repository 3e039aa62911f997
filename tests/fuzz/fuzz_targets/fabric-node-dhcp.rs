#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fabric_node::fuzzing::dhcp(data));
