//! Descriptors that travel with a send on a Unix socket (`SCM_RIGHTS`).
#![allow(unsafe_code)]

use std::os::fd::{AsRawFd, OwnedFd, RawFd};

pub(crate) struct Rights {
    /// The control message, stored as words for its alignment.
    control: Vec<usize>,
    _descriptors: Vec<OwnedFd>,
}

impl Rights {
    pub fn new(descriptors: Vec<OwnedFd>) -> Rights {
        assert!((1..=253).contains(&descriptors.len()), "a send takes 1 to 253 descriptors");
        let bytes = (descriptors.len() * size_of::<RawFd>()) as u32;
        // SAFETY: the buffer is aligned and zeroed, and has space for the header and all descriptors.
        unsafe {
            let mut control = vec![0_usize; (libc::CMSG_SPACE(bytes) as usize).div_ceil(size_of::<usize>())];
            let header = control.as_mut_ptr().cast::<libc::cmsghdr>();
            (*header).cmsg_len = libc::CMSG_LEN(bytes) as _;
            ((*header).cmsg_level, (*header).cmsg_type) = (libc::SOL_SOCKET, libc::SCM_RIGHTS);
            for (index, descriptor) in descriptors.iter().enumerate() {
                libc::CMSG_DATA(header).cast::<RawFd>().add(index).write(descriptor.as_raw_fd());
            }
            Rights { control, _descriptors: descriptors }
        }
    }

    /// `message` must not be used after this value is dropped, unless its control length is reset.
    pub fn attach_to(&mut self, message: &mut libc::msghdr) {
        message.msg_control = self.control.as_mut_ptr().cast();
        message.msg_controllen = size_of_val(&self.control[..]) as _;
    }
}
