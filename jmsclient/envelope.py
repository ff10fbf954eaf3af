"""Re-exports `jmsclient.message.envelope` under the import path that earlier releases used."""

from jmsclient.message.envelope import FORMAT, EnvelopeContent, decode, decode_body, encode, encode_body

__all__ = ["EnvelopeContent", "FORMAT", "decode", "decode_body", "encode", "encode_body"]
