/**
 * Ed25519 verification with native libsodium. A starting router checks several signatures for each
 * member. On x86-64, one check takes 60 µs with native libsodium, and 145 µs with either
 * node:crypto or libsodium's WebAssembly build.
 */
import { encodeUtf8 } from '../../core/bytes.ts';
import { type Ed25519Backend, verifyEd25519WithOpenSsl } from '../../core/crypto/host-key.ts';

/**
 * Test vectors for checking an Ed25519 library. Each is a signature of the message "test", made
 * with the private scalar 7. The first line of each signature is R, and the second is S.
 */
const SELF_TEST = {
  publicKey: 'b862409fb5c4c4123df2abf7462b88f041ad36dd6864ce872fd5472be363c5b1',
  valid:
    'c0f1225584444ec730446e231390781ffdd2f256e9fcbeb2f40dddc2c2233d7f' +
    '7c0ec3dc2eae6019b88cbfe37f1ad773b8fc3a249fa1cbaf3d4d45c70819c705',
  /** A non-canonical signature that must be rejected: the group order L has been added to S. */
  unreduced:
    'c0f1225584444ec730446e231390781ffdd2f256e9fcbeb2f40dddc2c2233d7f' +
    '69e2b839491173718e29b7865e14b688b8fc3a249fa1cbaf3d4d45c70819c715',
  /**
   * A signature that must be rejected: a point of order 2 has been added to R. Only libraries that
   * use the cofactored verification equation accept it.
   */
  cofactored:
    '2d0eddaa7bbbb138cfbb91dcec6f87e0022d0da91603414d0bf2223d3ddcc280' +
    'a41049d35c316bc84323dba07d9a494760eab245014589c49d68c4033bb4d906',
} as const;

/**
 * Returns the native library if it is available and passes the self-test, and falls back to
 * node:crypto. The self-test is needed because RFC 8032 lets libraries treat some specially crafted
 * signatures differently. Hosts could then disagree about whether a signature is valid.
 */
export async function loadEd25519Backend(load = loadSodiumNativeEd25519): Promise<Ed25519Backend> {
  const backend = await load();
  return backend !== null && passesSelfTest(backend) ? backend : verifyEd25519WithOpenSsl;
}

function passesSelfTest(backend: Ed25519Backend): boolean {
  const { publicKey, valid, unreduced, cofactored } = SELF_TEST;
  const accepts = (signature: string): boolean =>
    backend(Uint8Array.fromHex(signature), encodeUtf8('test'), Uint8Array.fromHex(publicKey));
  return accepts(valid) && !accepts(unreduced) && !accepts(cofactored);
}

/** Loads sodium-native, or returns null if it has no build for this platform. */
export async function loadSodiumNativeEd25519(): Promise<Ed25519Backend | null> {
  try {
    const { default: sodium } = await import('sodium-native');
    return (signature, message, publicKey) =>
      sodium.crypto_sign_verify_detached(
        signature as Buffer,
        message as Buffer,
        publicKey as Buffer,
      );
  } catch {
    return null;
  }
}
