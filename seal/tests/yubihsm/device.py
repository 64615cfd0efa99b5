"""The objects and commands of a mock YubiHSM 2: AES-CBC, HMAC, and signatures with RSA and P-256.

It enforces no capabilities or domains. Source of the numbers and layouts: Yubico's libyubihsm.
"""

import hmac
import os
import struct
from collections import Counter
from dataclasses import dataclass
from enum import IntEnum
from typing import Any

from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.hazmat.primitives.asymmetric.utils import Prehashed
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.hashes import SHA256

# Firmware 2.3.1, the first with AES; a serial number; the size and use of the log; the algorithms.
DEVICE_INFO = struct.pack(">3BI2B", 2, 3, 1, 12345678, 62, 0) + bytes(range(1, 55))
OPAQUE, AUTHENTICATION, ASYMMETRIC, HMAC, SYMMETRIC = 1, 2, 3, 5, 8
RSA_2048, EC_P256, PASSWORD_AUTHENTICATION = 9, 12, 38
# The ID, label, domains, capabilities and algorithm of a new object.
NEW_OBJECT = struct.Struct(">H40sH8sB")


class Command(IntEnum):
    PUT_OPAQUE = 0x42
    GET_OPAQUE = 0x43
    GENERATE_ASYMMETRIC = 0x46
    SIGN_PKCS1 = 0x47
    LIST_OBJECTS = 0x48
    GET_OBJECT_INFO = 0x4E
    GET_RANDOM = 0x51
    SIGN_HMAC = 0x53
    GET_PUBLIC_KEY = 0x54
    SIGN_PSS = 0x55
    SIGN_ECDSA = 0x56
    DELETE_OBJECT = 0x58
    GENERATE_HMAC = 0x5A
    VERIFY_HMAC = 0x5C
    GENERATE_SYMMETRIC = 0x6E
    DECRYPT_CBC = 0x71
    ENCRYPT_CBC = 0x72


class Code(IntEnum):
    INVALID_COMMAND = 0x01
    INVALID_DATA = 0x02
    INVALID_SESSION = 0x03
    AUTHENTICATION_FAILED = 0x04
    SESSIONS_FULL = 0x05
    LOG_FULL = 0x0A
    OBJECT_NOT_FOUND = 0x0B
    OBJECT_EXISTS = 0x11


class DeviceError(Exception):
    """Its argument is the Code that the device returns."""


@dataclass
class StoredObject:
    label: bytes
    capabilities: bytes
    algorithm: int
    value: Any


def aes_cbc(key: bytes, iv: bytes, data: bytes, *, encrypt: bool) -> bytes:
    cipher = Cipher(algorithms.AES(key), modes.CBC(iv))
    return (cipher.encryptor() if encrypt else cipher.decryptor()).update(data)


def generate_pair(algorithm: int) -> object:
    if algorithm == RSA_2048:
        return rsa.generate_private_key(65537, 2048)
    if algorithm == EC_P256:
        return ec.generate_private_key(ec.SECP256R1())
    raise DeviceError(Code.INVALID_DATA)


def public_key(key: StoredObject) -> bytes:
    numbers = key.value.public_key().public_numbers()
    parts = [numbers.n.to_bytes(256)] if key.algorithm == RSA_2048 else [numbers.x.to_bytes(32), numbers.y.to_bytes(32)]
    return bytes([key.algorithm]) + b"".join(parts)


class Device:
    def __init__(self) -> None:
        # By ID and type.
        self.objects = {(1, AUTHENTICATION): StoredObject(bytes(40), b"\xff" * 8, PASSWORD_AUTHENTICATION, b"")}
        self.sequences: Counter[tuple[int, int]] = Counter()
        self.is_log_full = False

    def execute(self, command: int, body: bytes) -> bytes:
        if self.is_log_full:
            raise DeviceError(Code.LOG_FULL)
        number, data = int.from_bytes(body[:2]), body[2:]
        match command:
            case Command.GET_RANDOM:
                return os.urandom(number)
            case Command.LIST_OBJECTS:
                return self.list_objects(body)
            case Command.GET_OBJECT_INFO:
                return self.describe(number, data[0])
            case Command.DELETE_OBJECT:
                self.find(number, data[0])
                del self.objects[number, data[0]]
                self.sequences[number, data[0]] += 1
                return b""
            case Command.PUT_OPAQUE:
                return self.add(OPAQUE, body, body[NEW_OBJECT.size :])
            case Command.GENERATE_SYMMETRIC:
                return self.add(SYMMETRIC, body, os.urandom(32))
            case Command.GENERATE_HMAC:
                return self.add(HMAC, body, os.urandom(64))
            case Command.GENERATE_ASYMMETRIC:
                return self.add(ASYMMETRIC, body, generate_pair(body[-1]))
            case Command.GET_OPAQUE:
                return bytes(self.find(number, OPAQUE).value)
            case Command.GET_PUBLIC_KEY:
                return public_key(self.find(number, ASYMMETRIC))
            case Command.ENCRYPT_CBC | Command.DECRYPT_CBC:
                return aes_cbc(self.find(number, SYMMETRIC).value, data[:16], data[16:], encrypt=command == Command.ENCRYPT_CBC)
            case Command.SIGN_HMAC:
                return hmac.digest(self.find(number, HMAC).value, data, "sha256")
            case Command.VERIFY_HMAC:
                return bytes([hmac.digest(self.find(number, HMAC).value, data[32:], "sha256") == data[:32]])
            case Command.SIGN_PKCS1:
                return self.sign(number, data, padding.PKCS1v15(), Prehashed(SHA256()))
            case Command.SIGN_PSS:
                return self.sign(number, data, padding.PSS(padding.MGF1(SHA256()), int.from_bytes(data[1:3])), Prehashed(SHA256()))
            case Command.SIGN_ECDSA:
                return self.sign(number, data, ec.ECDSA(Prehashed(SHA256())))
        raise DeviceError(Code.INVALID_COMMAND)

    def find(self, number: int, kind: int) -> StoredObject:
        if (number, kind) not in self.objects:
            raise DeviceError(Code.OBJECT_NOT_FOUND)
        return self.objects[number, kind]

    def sign(self, number: int, data: bytes, *scheme: object) -> bytes:
        return bytes(self.find(number, ASYMMETRIC).value.sign(data[-32:], *scheme))

    def add(self, kind: int, body: bytes, value: object) -> bytes:
        requested, label, _, capabilities, algorithm = NEW_OBJECT.unpack_from(body)
        number: int = requested or max(self.objects)[0] + 1
        if (number, kind) in self.objects:
            raise DeviceError(Code.OBJECT_EXISTS)
        self.objects[number, kind] = StoredObject(label, capabilities, algorithm, value)
        return number.to_bytes(2)

    def describe(self, number: int, kind: int) -> bytes:
        found = self.find(number, kind)
        length = len(found.value) if isinstance(found.value, bytes) else found.value.key_size // 8
        all_domains, generated = 0xFFFF, 1
        numbers = struct.pack(">3H4B", number, length, all_domains, kind, found.algorithm, self.sequences[number, kind], generated)
        return found.capabilities + numbers + found.label + (found.capabilities if kind == AUTHENTICATION else bytes(8))

    def list_objects(self, filters: bytes) -> bytes:
        # By tag: the ID, type, domains, capabilities, algorithm and label.
        lengths = {1: 2, 2: 1, 3: 2, 4: 8, 5: 1, 6: 40}
        wanted = {}
        while filters:
            end = 1 + lengths[filters[0]]
            wanted[filters[0]], filters = filters[1:end], filters[end:]

        listed = b""
        for (number, kind), found in self.objects.items():
            properties = {1: number.to_bytes(2), 2: bytes([kind]), 5: bytes([found.algorithm]), 6: found.label}
            if all(wanted.get(tag, value) == value for tag, value in properties.items()):
                listed += struct.pack(">HBB", number, kind, self.sequences[number, kind])
        return listed
