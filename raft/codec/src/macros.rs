//! One declaration for both directions of an encoding.

/// Implements [`Encode`](super::Encode) and [`Decode`](super::Decode) for a type.
///
/// Fields are encoded in the order listed. `field: format` uses a [`CustomFieldCodec`](super::CustomFieldCodec) in place
/// of the encoding of the field's type. The string names the type in errors.
///
/// ```text
/// layout!(struct Claim { cluster, node, nodes: NODES });
/// layout!(struct NodeId { 0 });
///
/// // A tag byte, then the fields of the variant. `except` names the variants that are never encoded.
/// layout!(enum Step, "step" { 1 => Get { key }, 2 => Add(increment), 3 => Stop } except Local);
///
/// // An enum without fields, by its discriminant; the last argument lists the variants.
/// layout!(enum Policy as u8, "policy", Self::ALL);
///
/// // A type of another crate: implements `Format<VoteRequest>` for `RaftWireFormat`.
/// layout!(struct VoteRequest as Rpc { vote: Rpc, leadership_transfer });
/// ```
#[macro_export]
macro_rules! layout {
    (struct $type:ty $(as $owner:ty)? { $($field:tt $(: $format:expr)?),+ $(,)? }) => {
        $crate::layout!(@impl $type, [$($owner)?],
            |value, out| { $($crate::layout!(@put out, &value.$field $(, $format)?);)+ },
            |input| Ok(This { $($field: $crate::layout!(@get input, $field $(, $format)?)),+ })
        );
    };
    (enum $type:ident as u8, $what:literal, $all:expr) => {
        impl $crate::Encode for $type {
            fn put(&self, out: &mut impl $crate::ByteSink) {
                out.put_raw(&[*self as u8]);
            }
        }

        impl $crate::Decode for $type {
            fn get(input: &mut impl $crate::ByteSource) -> Result<Self, $crate::DecodeError> {
                let tag: u8 = input.read()?;
                let found = $all.into_iter().find(|it| *it as u8 == tag);
                found.ok_or($crate::DecodeError::UnknownTag { what: $what, tag })
            }
        }
    };
    (enum $type:ty $(as $owner:ty)?, $what:literal {
        $($tag:literal => $variant:ident
            $({ $($field:ident $(: $format:expr)?),+ $(,)? })?
            $(($inner:ident $(: $inner_format:expr)?))?
        ),+ $(,)?
    } $(except $($never:ident),+)?) => {
        $crate::layout!(@impl $type, [$($owner)?],
            |value, out| match value {
                $(This::$variant $({ $($field),+ })? $(($inner))? => {
                    out.put_raw(&[$tag]);
                    $($($crate::layout!(@put out, $field $(, $format)?);)+)?
                    $($crate::layout!(@put out, $inner $(, $inner_format)?);)?
                })+
                $($(This::$never { .. })|+ => unreachable!("this {} is never encoded", $what),)?
            },
            |input| match input.read::<u8>()? {
                $($tag => Ok(This::$variant
                    $({ $($field: $crate::layout!(@get input, $field $(, $format)?)),+ })?
                    $(($crate::layout!(@get input, $inner $(, $inner_format)?)))?
                ),)+
                tag => Err($crate::DecodeError::UnknownTag { what: $what, tag }),
            }
        );
    };
    (@impl $type:ty, [], |$value:ident, $out:ident| $put:expr, |$input:ident| $get:expr) => {
        const _: () = {
            type This = $type;

            impl $crate::Encode for This {
                #[inline]
                fn put(&self, $out: &mut impl $crate::ByteSink) {
                    let $value = self;
                    $put
                }
            }

            impl $crate::Decode for This {
                #[inline]
                fn get($input: &mut impl $crate::ByteSource) -> Result<Self, $crate::DecodeError> {
                    $get
                }
            }
        };
    };
    (@impl $type:ty, [$owner:ty], |$value:ident, $out:ident| $put:expr, |$input:ident| $get:expr) => {
        const _: () = {
            type This = $type;

            impl $crate::CustomFieldCodec<This> for $owner {
                fn put(&self, $value: &This, $out: &mut impl $crate::ByteSink) {
                    $put
                }

                fn get(&self, $input: &mut impl $crate::ByteSource) -> Result<This, $crate::DecodeError> {
                    $get
                }
            }
        };
    };
    (@put $out:ident, $value:expr) => { $crate::Encode::put($value, $out) };
    (@put $out:ident, $value:expr, $format:expr) => { $crate::CustomFieldCodec::put(&$format, $value, $out) };
    (@get $input:ident, $field:tt) => { $input.read()? };
    (@get $input:ident, $field:tt, $format:expr) => { $crate::CustomFieldCodec::get(&$format, $input)? };
}
