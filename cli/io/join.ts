/** Performs the network and file I/O for `weave join`. */

import { randomBytes } from 'node:crypto';
import { readFileSync, rmSync } from 'node:fs';
import { connect } from 'node:net';
import { createInterface } from 'node:readline';
import { StateFileName } from '../../api/host-resources.js';
import type { JoinIdentity, NetworkSecrets } from '../../api/join-exchange.js';
import { type JoinToken, parseJoinToken, TOKEN_BASE64_LENGTH } from '../../api/join-token.js';
import { errorText, ProtocolError } from '../../core/errors.js';
import type { PeerName } from '../../core/peer-name.js';
import { DEFAULT_MESH_PORT } from '../../core/ports.js';
import { parseTargetAddress, replaceTargetPort } from '../../core/target-address.js';
import { CliCommandError, EXIT_CODES } from '../exit.js';
import { SLOW_LINK_CONNECT_OPTIONS } from './connect-options.js';

const TIMEOUT_MS = 10_000;
/**
 * Reads a join token from a file, or from stdin if `file` is null.
 * @throws {CliCommandError} If the file cannot be read.
 */
export async function readToken(file: string | null): Promise<string> {
  try {
    if (file !== null) return readFileSync(file, 'utf8').trim();
  } catch (error) {
    throw new CliCommandError(EXIT_CODES.badInput, `--token-file: ${errorText(error)}`);
  }
  if (process.stdin.isTTY) process.stderr.write('Join token: ');
  for await (const line of createInterface({ input: process.stdin })) return line.trim();
  return '';
}

/**
 * Generates a new key pair for this host, and uses the join token to get it admitted to the
 * network. On success, stores the key and returns the network password and settings.
 * @throws {CliCommandError} If the join is rejected, in which case nothing is changed on this host.
 */
export async function redeemJoinToken(
  peer: string,
  text: string,
  { name, dbPrefix }: { readonly name: PeerName; readonly dbPrefix: string },
): Promise<NetworkSecrets> {
  const token = parseJoinToken(text);
  if (token === null) {
    throw new CliCommandError(
      EXIT_CODES.badInput,
      `invalid join token: expected 'weave-' and ${TOKEN_BASE64_LENGTH} characters, as printed by 'weave join-token'`,
    );
  }
  // Load the crypto modules lazily, because no other command needs them.
  const { HostKey } = await import('../../core/crypto/host-key.js');
  const { storeHostKey } = await import('../../api/io/host-key-file.js');
  const seed = randomBytes(32);
  const secrets = await runJoinExchange(peer, token, { name, hostKey: new HostKey(seed) });
  try {
    // If this host belonged to another network before, delete that network's stored membership
    // list.
    rmSync(`${dbPrefix}${StateFileName.members}`, { force: true });
    storeHostKey(dbPrefix, seed);
  } catch (error) {
    const text = `failed to store this host's private key: ${errorText(error)}`;
    throw new CliCommandError(
      EXIT_CODES.failed,
      `${text}\nThe join token has already been used, so you need a new token to try again`,
    );
  }
  return secrets;
}

async function runJoinExchange(
  peer: string,
  token: JoinToken,
  identity: JoinIdentity,
): Promise<NetworkSecrets> {
  const { runJoinInitiator, JoinExchange } = await import('../../api/join-exchange.js');
  const random = {
    bytes: (count: number) => new Uint8Array(randomBytes(count)),
    uint64: () => randomBytes(8).readBigUInt64LE(),
    float: () => randomBytes(4).readUInt32LE() / 2 ** 32,
  };
  const exchange = new JoinExchange(runJoinInitiator(token, identity, random));
  const target = parseTargetAddress(peer);
  const port = Number(target.port ?? DEFAULT_MESH_PORT);
  const where = replaceTargetPort(peer, port);
  return await new Promise((resolve, reject) => {
    const socket = connect({ host: target.host, port, ...SLOW_LINK_CONNECT_OPTIONS });
    const fail = (message: string, exitCode: number = EXIT_CODES.failed): void => {
      socket.destroy();
      reject(new CliCommandError(exitCode, message));
    };
    const timer = setTimeout(
      () =>
        fail(
          `no response from ${where}; check that TCP port ${port} is open on that host`,
          EXIT_CODES.timeout,
        ),
      TIMEOUT_MS,
    );
    const advance = (chunk?: Uint8Array): void => {
      try {
        socket.write(exchange.handleBytes(chunk));
      } catch (error) {
        if (!(error instanceof ProtocolError)) throw error;
        fail(`${where} refused to let this host join: ${error.message}`);
      }
      if (exchange.result === null) return;
      socket.destroy();
      resolve(exchange.result);
    };
    socket.on('connect', () => advance());
    socket.on('data', advance);
    socket.on('error', (error) =>
      fail(`cannot reach ${where}: ${errorText(error)}`, EXIT_CODES.refused),
    );
    socket.on('close', () => {
      clearTimeout(timer);
      fail(`${where} closed the connection; check the router's log on that host`);
    });
  });
}
