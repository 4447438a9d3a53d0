//! Compression, checksums and signatures.

use crate::support::{fixture, key, noise, signing, with_checksum};
use base64::prelude::{BASE64_STANDARD, Engine};
use ringbolt_messages::{Codec, Compression, Error};

#[test]
fn released_envelopes_are_reproduced_byte_for_byte() {
    for (codec, name) in [(Codec::new(), "plain.envelope"), (signing(1, 1), "signed.envelope")] {
        assert_eq!(codec.compression(Compression::None).seal("tasks", &fixture("v1.bin")), Ok(fixture(name)));
    }
}

#[test]
fn compression_follows_size_and_entropy() {
    let text = |size| b"{\"level\":\"info\"}".iter().copied().cycle().take(size).collect::<Vec<u8>>();
    for (data, expected) in [
        (text(0), Compression::None),
        (text(511), Compression::None),
        (text(512), Compression::Lz4),
        (text(65_535), Compression::Lz4),
        (text(65_536), Compression::Zstd),
        (noise(512), Compression::None),
        (noise(100_000), Compression::None),
        (BASE64_STANDARD.encode(noise(3000)).into(), Compression::Zstd),
        ([noise(4096), text(100_000)].concat(), Compression::Zstd),
    ] {
        assert_eq!(Compression::choose(&data), expected, "{} bytes", data.len());
        let sealed = Codec::new().seal("a", &data).unwrap();
        let opened = Codec::new().open("a", &sealed).unwrap();
        assert!(opened.compression == expected && opened.data == data, "{} bytes", data.len());
    }
}

#[test]
fn compression_never_grows_data_and_decompression_is_bounded() {
    for method in [Compression::Lz4, Compression::Zstd] {
        let codec = Codec::new().compression(method);
        assert_eq!(codec.seal("a", &noise(1000)).unwrap().len(), 1016);
        let mut sealed = codec.seal("a", &vec![0; 100_000]).unwrap();
        assert!(Codec::new().bytes_max(100_000).open("a", &sealed).is_ok());
        let too_large = Error::TooLarge { bytes: 100_000, bytes_max: 99_999 };
        assert_eq!(Codec::new().bytes_max(99_999).open("a", &sealed), Err(too_large));
        for declared in [0, 99_999, 100_001, u32::MAX] {
            sealed[12..16].copy_from_slice(&declared.to_le_bytes());
            assert!(codec.open("a", &with_checksum(sealed.clone())).is_err(), "{method:?} {declared}");
        }
    }
}

#[test]
fn every_flipped_bit_and_every_truncation_is_detected() {
    let sealed = fixture("lz4.envelope");
    for bit in 0..sealed.len() * 8 {
        let mut damaged = sealed.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert!(Codec::new().decode("a", &damaged).is_err(), "bit {bit}");
        assert!(Codec::new().decode("a", &sealed[..bit / 8]).is_err(), "{} bytes", bit / 8);
    }
}

#[test]
fn signatures_cover_signer_subject_and_content() {
    let (sealed, codec) = (fixture("signed.envelope"), signing(2, 1));
    assert_eq!(codec.open("tasks", &sealed).unwrap().signer, Some(key(1).public_key()));
    assert_eq!(Codec::new().open("tasks", &sealed).unwrap().signer, None);
    assert_eq!(codec.decode("other", &sealed), Err(Error::Signature));
    assert_eq!(signing(2, 3).decode("tasks", &sealed), Err(Error::UntrustedSigner(key(1).public_key())));
    for name in ["plain.envelope", "v1.bin", "v1.json"] {
        assert_eq!(codec.decode("tasks", &fixture(name)), Err(Error::Unsigned));
    }
    for at in 8..sealed.len() {
        let mut changed = sealed.clone();
        changed[at] ^= 1;
        assert!(codec.open("tasks", &with_checksum(changed)).is_err(), "byte {at}");
    }
}

#[test]
fn keys_are_read_as_editors_save_them_and_mixups_are_errors() {
    let (seed, public) = (key(1).seed().unwrap(), key(1).public_key());
    let codec = Codec::new().sign_with(&format!("{seed}\r\n")).unwrap();
    assert_eq!(codec.public_key().as_ref(), Some(&public));
    assert!(Codec::new().sign_with(&public).is_err() && Codec::new().trust(&seed).is_err());
    for wrong in ["", "AA", &seed[..57], &"A".repeat(58), &nkeys::XKey::new().seed().unwrap()] {
        assert!(Codec::new().sign_with(wrong).is_err() && Codec::new().trust(wrong).is_err(), "{wrong}");
    }
}
