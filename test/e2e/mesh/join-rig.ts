/** Test fixture for `weave join`: three hosts on a switch, of which the first founds a network. */
import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { generateNetworkPassword } from '../../../lib/core/crypto/network-password.ts';
import { systemRandom } from '../../../lib/sys/random.ts';
import type { Host } from '../../support/lab/host.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { waitFor } from '../../support/wait.ts';

export const DEADLINE_MS = 25_000;
export const RANGE = ['--ipalloc-range', '10.50.0.0/16'];

export const passwordFile = (host: Host): string => join(host.folder, 'password');
export const passwordOf = (host: Host): string => readFileSync(passwordFile(host), 'utf8').trim();
export const hostKeyOf = (host: Host): string =>
  readFileSync(join(host.folder, 'dbhost-key'), 'hex');
export const nameOf = async (host: Host): Promise<string> => (await host.report()).Router.Name;

/** Returns the options that keep a router's files in the host's folder. The name is not set. */
export const options = (host: Host): string[] => [
  ...['--socket', host.socketPath, '--nickname', host.nickname, '--no-expose', '--no-dns'],
  ...['--docker-api=', '--plugin-mesh-socket=', '--plugin-socket=', '--lanes=0'],
  '--config',
  join(host.lab.folder, 'empty.yaml'),
  ...['--db-prefix', join(host.folder, 'db'), '--log-file', join(host.folder, 'log')],
];
export const withPasswordFile = (host: Host): string[] => [
  ...options(host),
  ...['--password-file', passwordFile(host)],
];

/** Creates the hosts, and founds a network with a generated password on the first one. */
export async function foundNetwork(lab: Lab): Promise<[Host, Host, Host]> {
  const hosts = switchedHosts(lab, 3).hosts as [Host, Host, Host];
  const [h1] = hosts;
  writeFileSync(join(lab.folder, 'empty.yaml'), '');
  writeFileSync(passwordFile(h1), generateNetworkPassword(systemRandom), { mode: 0o600 });
  await h1.weaveOk('launch', ...withPasswordFile(h1), ...RANGE);
  return hosts;
}

export async function issueToken(issuer: Host, ...flags: string[]): Promise<string> {
  return /weave-\S+/.exec(await issuer.weaveOk('join-token', ...flags))?.[0] ?? '';
}

/** Runs `weave join`, which must succeed, and returns its messages. */
export async function joinWith(host: Host, issuer: Host, token: string): Promise<string> {
  const run = (...options: string[]) => host.weave('join', issuer.address, token, ...options);
  const isRunning = (await host.weave('report')).code === 0;
  const { code, stderr } = await run(...(isRunning ? [] : withPasswordFile(host)));
  assert.equal(code, 0, stderr);
  return stderr;
}

export const isAdmin = async (host: Host): Promise<boolean> =>
  (await host.weave('join-token')).code === 0;

export const waitConnections = (host: Host, count: number): Promise<unknown> =>
  waitFor(`${count} connections of ${host.label}`, DEADLINE_MS, async () => {
    const established = (await host.connections()).filter(({ State }) => State === 'established');
    return established.length === count && established.every(({ Info }) => /^encrypted/.test(Info));
  });

export const waitStatus = (host: Host, pattern: RegExp): Promise<unknown> =>
  waitFor(`${pattern} on ${host.label}`, DEADLINE_MS, async () => {
    const { stdout } = await host.weave('status');
    if (pattern.test(stdout)) return true;
    throw new Error(stdout);
  });
