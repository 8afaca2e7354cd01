//! The limits on the size of keys, values and requests that are in force.

use steadfast_codec::limits::RequestLimits;
use steadfast_codec::types::KeyError;

use super::CommandsHandle;

impl CommandsHandle<'_> {
    pub fn check_key_size(self, name: &[u8]) -> Result<(), KeyError> {
        if name.len() <= self.node.tuning().key_bytes_max {
            Ok(())
        } else {
            Err(KeyError::OverSetting { bytes: name.len() })
        }
    }

    pub fn request_limits(self) -> RequestLimits {
        self.node.tuning().request_limits
    }
}
