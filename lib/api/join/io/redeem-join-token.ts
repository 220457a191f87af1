/**
 * Sends a join token to the router that issued it, and receives the network's credentials in
 * exchange. This code runs in the local router, or in the CLI if the router is stopped. It only
 * records the request in the join history; the caller saves the result.
 */

import { connect, createServer, type Socket } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';
import * as z from 'zod';
import { equalBytes } from '../../../core/bytes.ts';
import { HOST_KEY_SEED_BYTES, HostKey } from '../../../core/crypto/host-key.ts';
import { errorCode, errorText, ProtocolError, WeaveError } from '../../../core/errors.ts';
import { formatEndpoint, parseIpOrNull } from '../../../core/ip.ts';
import { DEFAULT_MESH_PORT } from '../../../core/mesh-ports.ts';
import {
  formatPeerName,
  type PeerName,
  parsePeerName,
  toLocallyAdministeredPeerName,
} from '../../../core/peer-name.ts';
import {
  isPrivateTarget,
  parseTargetAddress,
  replaceTargetPort,
} from '../../../core/peer-target-address.ts';
import type { Random } from '../../../core/random.ts';
import { computeRateLimitKey } from '../../../core/rate-limits.ts';
import { sh } from '../../../core/shell.ts';
import { SLOW_LINK_CONNECT_OPTIONS } from '../../io/slow-link-connect-options.ts';
import {
  JoinExchange,
  type JoiningIdentity,
  type NetworkSecrets,
  runJoinInitiator,
} from '../exchange.ts';
import {
  type JoinListener,
  type JoinPath,
  type LastJoin,
  STATUS_BY_TRANSIENT_JOIN_ERROR,
} from '../join-endpoints.ts';
import { deriveTokenId, formatJoinToken, type JoinToken } from '../token.ts';
import { readHostKey } from './host-key-file.ts';
import {
  joinGrantSchema,
  type PendingJoin,
  readJoinHistory,
  readPendingJoin,
  saveJoinHistory,
} from './join-files.ts';

const TIMEOUT_MS = 10_000;
/** The head start of each address over the next, as in Happy Eyeballs (RFC 8305). */
const HEAD_START_MS = 250;
/** A waiting host starts one handshake in this interval, as a router does. */
const ACCEPT_INTERVAL_MS = 50;
const MAX_QUEUED_SOURCES = TIMEOUT_MS / ACCEPT_INTERVAL_MS;

/** The errors which show that the issuer has not admitted the identity in a request. */
const REFUSALS = ['join-refused', 'join-key-revoked', 'join-name-held'];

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
  /** Whether the stored key has expired. It is not offered, as the issuer may have forgotten. */
  readonly hasExpired?: boolean;
  /** Whether the stored key is ephemeral, so that it may have expired without this host knowing. */
  readonly isEphemeral?: boolean;
  /** The path prefix of the state files. */
  readonly dbPrefix: string;
  /**
   * The network that this host is already in, identified by its pre-shared key. This field is set
   * only when a running router rejoins its network.
   */
  readonly runningNetwork?: JoiningIdentity['runningNetwork'];
  /** Set if this host returns automatically, in which case it never takes another peer name. */
  readonly former?: JoiningIdentity['former'];
}

export interface RedeemedJoinToken {
  readonly join: PendingJoin;
  /**
   * The entry for the join history, which the caller saves last. The names of its options come from
   * the issuer, so the caller must check them.
   */
  readonly lastJoin: LastJoin;
}

/**
 * Asks the router that issued the token to admit this host to the network. If this host's key has
 * been revoked, the request is retried with a new key. If another host already uses this host's
 * peer name, the request is retried with a new name and a new key. With a token that replaces a
 * member, this host takes that member's peer name and a new key.
 *
 * Each identity is stored before it is sent. If the join is interrupted, the next one presents the
 * same identity, which the issuer admits again without charging the token.
 * @throws {WeaveError} With code `state-unwritable`, or with the codes of `requestJoin`.
 */
export async function redeemJoinToken(
  path: JoinPath,
  token: JoinToken,
  applicant: JoinApplicant,
  random: Random,
): Promise<RedeemedJoinToken> {
  const { dbPrefix, isNameConfigured } = applicant;
  if (isNameConfigured && (token.replaces ?? applicant.name) !== applicant.name) {
    const text = `this token replaces the host with the peer name ${formatPeerName(token.replaces as PeerName)}, but the "name" option is ${formatPeerName(applicant.name)}; remove the option`;
    throw new WeaveError('join-name-mismatch', text);
  }
  const tokenId = token.id.toHex();
  const history = readJoinHistory(dbPrefix);
  const pending = readPendingJoin(dbPrefix);
  const storedKey = readHostKey(dbPrefix);
  const formerSeed = storedKey?.toHex() ?? null;
  const usableSeed = applicant.hasExpired ? null : formerSeed;
  const isReplacement = token.replaces !== undefined && applicant.former === undefined;
  const newSeed = (): string => random.bytes(HOST_KEY_SEED_BYTES).toHex();
  let name = formatPeerName(token.replaces ?? applicant.name);
  let hostKeySeed = (isReplacement ? null : (pending?.hostKeySeed ?? usableSeed)) ?? newSeed();
  const { unfinished } = history;
  const isResumable =
    unfinished?.formerSeed === formerSeed &&
    !(applicant.hasExpired && unfinished.hostKeySeed === formerSeed) &&
    (isReplacement
      ? unfinished.tokenId === tokenId
      : !(isNameConfigured || applicant.former) || unfinished.name === name);
  if (isResumable) ({ name, hostKeySeed } = unfinished);
  const remember = (): void =>
    saveJoinHistory(dbPrefix, {
      ...history,
      unfinished: { tokenId, name, hostKeySeed, formerSeed },
    });
  const retryable = new Set(isReplacement ? [] : ['join-key-revoked', 'join-name-held']);
  if (applicant.former) retryable.delete('join-name-held');
  for (;;) {
    try {
      const hostKey = new HostKey(Uint8Array.fromHex(hostKeySeed));
      const hasEphemeralKey = applicant.isEphemeral === true && hostKeySeed === formerSeed;
      const identity = { ...applicant, name: parsePeerName(name), hostKey, hasEphemeralKey };
      const { peer, secrets } =
        'port' in path
          ? { peer: null, secrets: await awaitIssuer(path, token, identity, random, remember) }
          : await requestJoin(path, token, identity, random, remember);
      const { grant, isReusable, options } = secrets;
      const isKept =
        peer !== null &&
        grant !== null &&
        (isReusable || equalBytes(token.id, deriveTokenId(token.secret, grant.caKey, 'ephemeral')));
      const join = {
        name,
        isRenamed: identity.name !== applicant.name || pending?.isRenamed === true,
        hostKeySeed,
        grant,
        reusableToken: isKept
          ? { issuerAddress: peer, token: formatJoinToken(token), certificate: grant.certificate }
          : null,
      };
      return { join, lastJoin: { tokenId, caKey: grant?.caKey ?? null, peer, options } };
    } catch (error) {
      if (!(error instanceof WeaveError) || !REFUSALS.includes(error.code)) throw error;
      saveJoinHistory(dbPrefix, history);
      // Retry only once per error code, so that a faulty remote router cannot cause an endless
      // loop.
      if (!retryable.delete(error.code)) throw error;
      hostKeySeed = newSeed();
      if (error.code === 'join-key-revoked') continue;
      if (isNameConfigured) {
        const text = `${error.message}. Remove the "name" option, so that this host can choose another name, or use a token from '${sh`weave join-token --replace ${name}`}'`;
        throw new WeaveError(error.code, text);
      }
      name = formatPeerName(toLocallyAdministeredPeerName(random.bytes(6)));
    }
  }
}

const isRefusal = ({ code }: WeaveError): boolean =>
  code === 'join-refused' || code === 'join-issuer-offline';
const isTransient = ({ code }: WeaveError): boolean => code in STATUS_BY_TRANSIENT_JOIN_ERROR;

/**
 * Dials all addresses concurrently, and completes the join handshake at the first one at which the
 * token's issuer authenticates itself. The other connections are closed before they reveal this
 * host's identity, so the token is used at most once.
 * @param beforeIdentity Called before this host sends its identity. If it throws, nothing is sent.
 * @throws {WeaveError} With code `join-timeout`, `join-unreachable`, `join-closed` or
 *   `join-invalid`, or with one of the codes of `JoinExchange.handleBytes`.
 */
export async function requestJoin(
  addresses: readonly string[],
  token: JoinToken,
  identity: JoiningIdentity,
  random: Random,
  beforeIdentity: () => void = () => {},
): Promise<{ readonly peer: string; readonly secrets: NetworkSecrets }> {
  const attempts = addresses.map((peer) => ({ peer, controller: new AbortController() }));
  const results = await Promise.allSettled(
    attempts.map(async ({ peer, controller: { signal } }, index) => {
      if (index > 0) await sleep(index * HEAD_START_MS, null, { signal });
      const exchange = new JoinExchange(runJoinInitiator(token, identity, random));
      const target = parseTargetAddress(peer);
      const port = Number(target.port ?? DEFAULT_MESH_PORT);
      const socket = connect({ host: target.host, port, signal, ...SLOW_LINK_CONNECT_OPTIONS });
      const secrets = await runExchange(socket, replaceTargetPort(peer, port), exchange, () => {
        for (const other of attempts)
          if (other.controller.signal !== signal) other.controller.abort();
        beforeIdentity();
      });
      return { peer, secrets };
    }),
  );
  const errors: WeaveError[] = [];
  let refusal: WeaveError | undefined;
  for (const [index, result] of results.entries()) {
    if (attempts[index]?.controller.signal.aborted) continue;
    if (result.status === 'fulfilled') return result.value;
    errors.push(result.reason);
    if (isRefusal(result.reason) && !isPrivateTarget(addresses[index] as string))
      refusal ??= result.reason;
  }
  if (refusal !== undefined) throw refusal;
  // A private address can belong to an unrelated router, whose refusal means nothing
  // while the issuer may still come up at another address.
  const { code } = errors.find(isTransient) ?? (errors[0] as WeaveError);
  throw new WeaveError(code, errors.map(({ message }) => message).join('\n'));
}

/**
 * Listens on the mesh port until a router dials this host and the token's issuer authenticates
 * itself. Any client can connect, so source addresses are served in turn, and a failure before
 * that authentication ends only its own connection.
 * @throws {WeaveError} With the codes of `requestJoin`.
 */
function awaitIssuer(
  { port, timeoutMs, printNote }: JoinListener,
  token: JoinToken,
  identity: JoiningIdentity,
  random: Random,
  beforeIdentity: () => void,
): Promise<NetworkSecrets> {
  const sockets = new Set<Socket>();
  const queuedBySource = new Map<string, { socket: Socket; where: string }>();
  const server = createServer((socket) => {
    sockets.add(socket.on('error', () => {}).on('close', () => sockets.delete(socket)));
    const ip = parseIpOrNull(socket.remoteAddress ?? '');
    if (ip === null || queuedBySource.size >= MAX_QUEUED_SOURCES) return void socket.destroy();
    const where = formatEndpoint({ ip, port: socket.remotePort ?? 0 });
    const source = computeRateLimitKey(where);
    queuedBySource.get(source)?.socket.destroy();
    queuedBySource.set(source, { socket, where });
  });
  let timer: NodeJS.Timeout;
  let issuer: Socket | undefined;
  let hasPrinted = false;
  const stopWaiting = (): void => {
    clearInterval(timer);
    server.close();
    for (const socket of sockets) if (socket !== issuer) socket.destroy();
  };
  const deadlineMs = performance.now() + timeoutMs;
  return new Promise<NetworkSecrets>((resolve, reject) => {
    server.listen(port).on('error', (error) => {
      if (!server.listening) reject(new WeaveError('join-listen-failed', errorText(error)));
    });
    timer = setInterval(() => {
      if (performance.now() > deadlineMs) {
        const text = `the token's issuer did not connect; allow TCP and UDP port ${port} in the firewalls of this host and its provider, and repeat both commands`;
        return reject(new WeaveError('join-timeout', text));
      }
      const [next] = queuedBySource;
      if (next === undefined) return;
      const [source, { socket, where }] = next;
      queuedBySource.delete(source);
      if (socket.destroyed) return;
      const exchange = new JoinExchange(runJoinInitiator(token, identity, random));
      runExchange(socket, where, exchange, () => {
        issuer = socket;
        stopWaiting();
        beforeIdentity();
      }).then(resolve, (error: WeaveError) => {
        if (socket === issuer) return reject(error);
        if (hasPrinted || !isRefusal(error)) return;
        hasPrinted = true;
        printNote(`${error.message}\nStill waiting; press Ctrl+C to stop.`);
      });
    }, ACCEPT_INTERVAL_MS);
  }).finally(stopWaiting);
}

/** Runs the exchange over TCP. `onAuthenticated` is called once the issuer has proved its key. */
function runExchange(
  socket: Socket,
  where: string,
  exchange: JoinExchange<NetworkSecrets>,
  onAuthenticated: () => void,
): Promise<NetworkSecrets> {
  return new Promise((resolve, reject) => {
    const fail = (code: string, message: string): void => {
      socket.destroy();
      reject(new WeaveError(code, message));
    };
    const timer = setTimeout(() => {
      const text = socket.connecting
        ? `no reply to TCP connection attempts to ${where}`
        : `${where} accepts TCP connections, but no router responds`;
      fail('join-timeout', text);
    }, TIMEOUT_MS);
    const advance = (chunk?: Uint8Array): void => {
      if (socket.destroyed) return;
      try {
        const output = exchange.handleBytes(chunk);
        // This host's only message after the hello is its identity.
        if (chunk !== undefined && output.length > 0) onAuthenticated();
        socket.write(output);
        if (exchange.result === null) return;
        resolve(secretsSchema.parse(exchange.result));
        socket.destroy();
      } catch (error) {
        if (error instanceof ProtocolError) {
          fail(error.code, `${where} refused to let this host join: ${error.message}`);
        } else if (errorCode(error) === 'state-unwritable')
          fail('state-unwritable', errorText(error));
        else fail('join-invalid', `${where} sent an invalid reply to the join request`);
      }
    };
    if (socket.connecting) socket.on('connect', () => advance());
    else advance();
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
