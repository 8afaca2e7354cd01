//! One declaration for both directions of an encoding.

/// Implements [`Encode`](super::Encode) and [`Decode`](super::Decode) for a type.
///
/// Fields are encoded in the order listed. `field: format` uses a [`Format`](super::Format) in place
/// of the encoding of the field's type. The string names the type in errors.
///
/// ```text
/// layout!(struct Claim { cluster, node, nodes: NODES });
/// layout!(struct NodeId { 0 });
///
/// // A tag byte, then the fields of the variant. `except` names a variant that is never encoded.
/// layout!(enum Step, "step" { 1 => Get { key }, 2 => Add(increment), 3 => Stop } except Local);
///
/// // An enum without fields, by its discriminant; the last argument lists the variants.
/// layout!(enum Policy as u8, "policy", Self::ALL);
/// ```
macro_rules! layout {
    (struct $type:ty { $($field:tt $(: $format:expr)?),+ $(,)? }) => {
        impl $crate::codec::Encode for $type {
            #[inline]
            fn put(&self, out: &mut impl $crate::codec::Sink) {
                $($crate::codec::layout!(@put out, &self.$field $(, $format)?);)+
            }
        }

        impl $crate::codec::Decode for $type {
            #[inline]
            fn get(
                input: &mut impl $crate::codec::Source,
            ) -> Result<Self, $crate::codec::DecodeError> {
                Ok(Self { $($field: $crate::codec::layout!(@get input, $field $(, $format)?)),+ })
            }
        }
    };
    (enum $type:ident as u8, $what:literal, $all:expr) => {
        impl $crate::codec::Encode for $type {
            fn put(&self, out: &mut impl $crate::codec::Sink) {
                out.raw(&[*self as u8]);
            }
        }

        impl $crate::codec::Decode for $type {
            fn get(
                input: &mut impl $crate::codec::Source,
            ) -> Result<Self, $crate::codec::DecodeError> {
                let tag: u8 = input.read()?;
                let found = $all.into_iter().find(|it| *it as u8 == tag);
                found.ok_or($crate::codec::DecodeError::UnknownTag { what: $what, tag })
            }
        }
    };
    (enum $type:ty, $what:literal {
        $($tag:literal => $variant:ident
            $({ $($field:ident $(: $format:expr)?),+ $(,)? })?
            $(($inner:ident $(: $inner_format:expr)?))?
        ),+ $(,)?
    } $(except $never:ident)?) => {
        impl $crate::codec::Encode for $type {
            fn put(&self, out: &mut impl $crate::codec::Sink) {
                match self {
                    $(Self::$variant $({ $($field),+ })? $(($inner))? => {
                        out.raw(&[$tag]);
                        $($($crate::codec::layout!(@put out, $field $(, $format)?);)+)?
                        $($crate::codec::layout!(@put out, $inner $(, $inner_format)?);)?
                    })+
                    $(Self::$never { .. } => unreachable!("this {} is never encoded", $what),)?
                }
            }
        }

        impl $crate::codec::Decode for $type {
            fn get(
                input: &mut impl $crate::codec::Source,
            ) -> Result<Self, $crate::codec::DecodeError> {
                match input.read::<u8>()? {
                    $($tag => Ok(Self::$variant
                        $({ $($field: $crate::codec::layout!(@get input, $field $(, $format)?)),+ })?
                        $(($crate::codec::layout!(@get input, $inner $(, $inner_format)?)))?
                    ),)+
                    tag => Err($crate::codec::DecodeError::UnknownTag { what: $what, tag }),
                }
            }
        }
    };
    (@put $out:ident, $value:expr) => { $crate::codec::Encode::put($value, $out) };
    (@put $out:ident, $value:expr, $format:expr) => {
        $crate::codec::Format::put(&$format, $value, $out)
    };
    (@get $input:ident, $field:tt) => { $input.read()? };
    (@get $input:ident, $field:tt, $format:expr) => { $crate::codec::Format::get(&$format, $input)? };
}

pub(crate) use layout;
