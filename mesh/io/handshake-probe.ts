/**
 * Probes a router without joining its mesh. The probe checks that the router responds, and that its
 * protocol version, password, ciphers and address ranges match this host's. The remote router then
 * closes the connection, and does not report the probe as an error.
 */
import { connect } from 'node:net';
import { HOST_KEY_SEED_BYTES, HostKey } from '../../lib/core/crypto/host-key.ts';
import { ProtocolError } from '../../lib/core/errors.ts';
import { type Ip, ipFamily, parseEndpoint } from '../../lib/core/ip.ts';
import { UNKNOWN_PEER } from '../../lib/core/peer-name.ts';
import type { Random } from '../../lib/core/random.ts';
import { createHandshakeCredentials } from '../members/handshake-credentials.ts';
import { Handshake } from '../peer/handshake.ts';
import { describeRangeMismatch } from '../peer/handshake-features.ts';
import { InputBuffer } from '../peer/input-buffer.ts';
import type { HandshakeOptions } from '../peer/key-exchange-common.ts';
import {
  type Cipher,
  describeCipherMismatch,
  selectCommonCipher,
} from '../peer/negotiate-cipher.ts';

/** Probe timeout, which allows for three round trips and the key exchange on a busy host. */
const LIMIT_MS = 5_000;

export interface HandshakeProbeOptions extends Pick<HandshakeOptions, 'minVersion' | 'maxVersion'> {
  /** The network's pre-shared key and password, or null if it has none. A worker has no `text`. */
  readonly password: { readonly psk: Uint8Array; readonly text: Uint8Array | null } | null;
  /** Acceptable data plane ciphers, or null to skip the cipher check. */
  readonly ciphers: readonly Cipher[] | null;
  /** Source addresses, at most one per family. An empty list means any address. */
  readonly sourceAddresses: readonly Ip[];
  /** Additional handshake features, as a real session would send them. */
  readonly extraFeatures: Readonly<Record<string, string>>;
}

/**
 * The result of a probe. `refused` means that the router responded but its configuration is
 * incompatible.
 */
export type HandshakeProbeResult =
  { readonly type: 'accepted' | 'silent' } | { readonly type: 'refused'; readonly reason: string };

/** Probes the router at `address` (`ip:port`). The returned promise never rejects. */
export function probeHandshake(
  address: string,
  {
    password,
    minVersion,
    maxVersion,
    ciphers,
    sourceAddresses,
    extraFeatures,
  }: HandshakeProbeOptions,
  deps: { readonly random: Random },
): Promise<HandshakeProbeResult> {
  // Use a throwaway key, so that the remote router does not mistake the probe for a known host.
  const hostKey = new HostKey(deps.random.bytes(HOST_KEY_SEED_BYTES));
  const credentials = password === null ? null : createHandshakeCredentials(hostKey, password);
  const handshake = new Handshake(
    {
      isProbe: true,
      outbound: true,
      credentials,
      minVersion,
      maxVersion,
      identity: { name: UNKNOWN_PEER, nickname: '', uid: 0n, shortId: null },
      trustsRemote: false,
      transportNames: [],
      ciphers: [],
      extraFeatures,
    },
    deps,
  );
  const { ip, port } = parseEndpoint(address) ?? { ip: '0.0.0.0' as Ip, port: 0 };
  const localAddress = sourceAddresses.find((own) => ipFamily(own) === ipFamily(ip));
  const socket = connect({ host: ip, port, ...(localAddress && { localAddress }) });
  const input = new InputBuffer();
  const flush = (): void => {
    for (let bytes = handshake.pollWrite(); bytes !== null; bytes = handshake.pollWrite()) {
      socket.write(bytes);
    }
  };
  return new Promise((resolve) => {
    const end = (answer: HandshakeProbeResult): void => {
      clearTimeout(timer);
      handshake.dispose();
      // `destroySoon` would wait for a pending connection attempt, which can take minutes.
      if (socket.connecting) socket.destroy();
      else socket.destroySoon();
      resolve(answer);
    };
    // With `--max-protocol-version 2`, each end may wait for the other to authenticate first. Treat
    // that timeout as success, because the router responded and did not refuse the probe.
    // With protocol 3 enabled, no honest router stalls there.
    const giveUp = (): void =>
      end({ type: maxVersion === 2 && handshake.awaitsProof ? 'accepted' : 'silent' });
    const timer = setTimeout(giveUp, LIMIT_MS);
    socket.once('connect', () => {
      handshake.start();
      flush();
    });
    socket.on('data', (chunk: Uint8Array) => {
      try {
        input.append(chunk);
        const result = handshake.handleInput(input);
        flush();
        if (result === null) return;
        const { ciphers: theirs, features } = result.introduction;
        const isCipherless = ciphers !== null && selectCommonCipher(ciphers, theirs) === null;
        const reason = isCipherless
          ? describeCipherMismatch(ciphers, theirs)
          : describeRangeMismatch(extraFeatures, features);
        end(reason === null ? { type: 'accepted' } : { type: 'refused', reason });
      } catch (error) {
        flush();
        // A `not-weave` error is not a refusal: it means that a different service is listening on
        // this port.
        const isRefusal = error instanceof ProtocolError && error.code !== 'not-weave';
        end(isRefusal ? { type: 'refused', reason: error.message } : { type: 'silent' });
      }
    });
    socket.once('error', () => end({ type: 'silent' }));
    socket.once('close', () => end({ type: 'silent' }));
  });
}
