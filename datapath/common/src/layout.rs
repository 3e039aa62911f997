//! The macro that defines map keys and values as `repr(C)` structs, and asserts that they have no padding.

macro_rules! layouts {
    ($($(#[doc = $text:literal])+ $name:ident { $($(#[doc = $ftext:literal])+ $field:ident: $ty:ty,)+ })+) => {
        $(
            $(#[doc = $text])+
            #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
            #[repr(C)]
            pub struct $name { $($(#[doc = $ftext])+ pub $field: $ty,)+ }

            #[cfg(feature = "user")]
            // SAFETY: repr(C) of integers and byte arrays whose fields leave no padding (asserted below).
            unsafe impl aya::Pod for $name {}

            impl $name {
                /// All fields zero.
                // SAFETY: all fields are integers or arrays of them, for which zero is valid.
                pub const ZERO: Self = unsafe { core::mem::zeroed() };
            }

            const _: () = assert!(size_of::<$name>() == 0 $(+ size_of::<$ty>())+, "padding");
        )+
    };
}
