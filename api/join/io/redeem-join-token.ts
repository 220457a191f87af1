/**
 * Sends a join token to the router that issued it, and receives the network's credentials in
 * exchange. This code runs in the local router, or in the CLI if the router is stopped. It does not
 * modify local state; the caller saves the result.
 */
import { connect } from 'node:net';
import * as z from 'zod';
import { toHex } from '../../../core/bytes.js';
import { HOST_KEY_SEED_BYTES, HostKey } from '../../../core/crypto/host-key.js';
import { errorText, ProtocolError, WeaveError } from '../../../core/errors.js';
import { DEFAULT_MESH_PORT } from '../../../core/mesh-ports.js';
import { formatPeerName, type PeerName, peerNameFromBytes } from '../../../core/peer-name.js';
import { parseTargetAddress, replaceTargetPort } from '../../../core/peer-target-address.js';
import type { Random } from '../../../core/random.js';
import { SLOW_LINK_CONNECT_OPTIONS } from '../../io/slow-link-connect-options.js';
import {
  JoinExchange,
  type JoiningIdentity,
  type NetworkSecrets,
  runJoinInitiator,
} from '../exchange.js';
import type { NetworkWideOptions } from '../join-endpoints.js';
import { formatJoinToken, type JoinToken } from '../token.js';
import { joinGrantSchema, type PendingJoin } from './pending-join.js';

const TIMEOUT_MS = 10_000;

const secretsSchema = z.object({
  grant: joinGrantSchema.nullable(),
  isReusable: z.boolean(),
  options: z.record(z.string(), z.string()),
});

export interface JoinApplicant {
  readonly name: PeerName;
  /** Whether the peer name is set by the `name` option, so that this host can't choose another. */
  readonly isNameConfigured: boolean;
  /** The name that this host asks to have in its certificate. */
  readonly nickname?: string | undefined;
  /** The seed of the stored host key, or null if this host has no key yet. */
  readonly hostKeySeed: Uint8Array | null;
  /**
   * The network that this host is already in, identified by its pre-shared key. This field is set
   * only when a running router rejoins its network.
   */
  readonly runningNetwork?: JoiningIdentity['runningNetwork'];
}

export interface RedeemedJoinToken {
  readonly join: PendingJoin;
  /**
   * The network-wide router options received from the token's issuer. The option names have not
   * been validated, so the caller must check them.
   */
  readonly options: NetworkWideOptions;
}

/**
 * Asks the router that issued the token to admit this host to the network. If this host's key has
 * been revoked, the request is retried with a new key. If another host already uses this host's
 * peer name, the request is retried with a new name and a new key. With a token that replaces a
 * member, this host takes that member's peer name and a new key.
 * @param peer The issuer, as `HOST[:PORT]`.
 * @throws {WeaveError} With the codes of `requestJoin`.
 */
export async function redeemJoinToken(
  peer: string,
  token: JoinToken,
  applicant: JoinApplicant,
  random: Random,
): Promise<RedeemedJoinToken> {
  let name = token.replaces ?? applicant.name;
  if (applicant.isNameConfigured && name !== applicant.name) {
    const text = `this token replaces the host with the peer name ${formatPeerName(name)}, but the "name" option is ${formatPeerName(applicant.name)}; remove the option`;
    throw new WeaveError('join-name-mismatch', text);
  }
  const isReplacement = token.replaces !== undefined;
  let seed = (isReplacement ? null : applicant.hostKeySeed) ?? random.bytes(HOST_KEY_SEED_BYTES);
  const retryable = new Set(isReplacement ? [] : ['join-key-revoked', 'join-name-held']);
  for (;;) {
    try {
      const identity = { ...applicant, name, hostKey: new HostKey(seed) };
      const { grant, isReusable, options } = await requestJoin(peer, token, identity, random);
      const join = {
        name: formatPeerName(name),
        isRenamed: name !== applicant.name,
        hostKeySeed: toHex(seed),
        grant,
        reusableToken: isReusable ? { issuerAddress: peer, token: formatJoinToken(token) } : null,
      };
      return { join, options };
    } catch (error) {
      // Retry only once per error code, so that a faulty remote router cannot cause an endless
      // loop.
      if (!(error instanceof WeaveError) || !retryable.delete(error.code)) throw error;
      seed = random.bytes(HOST_KEY_SEED_BYTES);
      if (error.code === 'join-key-revoked') continue;
      if (applicant.isNameConfigured) {
        const text = `${error.message}. Remove the "name" option, so that this host can choose another name, or use a token from 'weave join-token --replace ${formatPeerName(name)}'`;
        throw new WeaveError(error.code, text);
      }
      name = generatePeerName(random);
    }
  }
}

/** Returns a random peer name that is a locally administered unicast MAC address. */
function generatePeerName(random: Random): PeerName {
  const bytes = random.bytes(6);
  bytes[0] = ((bytes[0] as number) & 0xfe) | 0x02;
  return peerNameFromBytes(bytes);
}

/**
 * Connects to the token's issuer over TCP and performs the join handshake, without retrying.
 * @throws {WeaveError} With code `join-timeout`, `join-unreachable`, `join-closed` or
 *   `join-invalid`, or with one of the codes of `JoinExchange.handleBytes`.
 */
export function requestJoin(
  peer: string,
  token: JoinToken,
  identity: JoiningIdentity,
  random: Random,
): Promise<NetworkSecrets> {
  const exchange = new JoinExchange(runJoinInitiator(token, identity, random));
  const target = parseTargetAddress(peer);
  const port = Number(target.port ?? DEFAULT_MESH_PORT);
  const where = replaceTargetPort(peer, port);
  return new Promise((resolve, reject) => {
    const socket = connect({ host: target.host, port, ...SLOW_LINK_CONNECT_OPTIONS });
    const fail = (code: string, message: string): void => {
      socket.destroy();
      reject(new WeaveError(code, message));
    };
    const timer = setTimeout(() => {
      const text = `no response from ${where}; check that TCP port ${port} is open on that host`;
      fail('join-timeout', text);
    }, TIMEOUT_MS);
    const advance = (chunk?: Uint8Array): void => {
      try {
        socket.write(exchange.handleBytes(chunk));
        if (exchange.result === null) return;
        resolve(secretsSchema.parse(exchange.result));
        socket.destroy();
      } catch (error) {
        if (error instanceof ProtocolError) {
          fail(error.code, `${where} refused to let this host join: ${error.message}`);
        } else fail('join-invalid', `${where} sent an invalid reply to the join request`);
      }
    };
    socket.on('connect', () => advance());
    socket.on('data', advance);
    socket.on('error', (error) =>
      fail('join-unreachable', `cannot reach ${where}: ${errorText(error)}`),
    );
    socket.on('close', () => {
      clearTimeout(timer);
      fail('join-closed', `${where} closed the connection; check the router's log on that host`);
    });
  });
}
