/** The checks that have no counterpart with bridges: addresses, the diagnosis and leaks. */

import { cpSync, existsSync, mkdtempDisposableSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import * as z from 'zod';
import { JournalledFile } from '../../../lib/core/io/journalled-file.ts';
import { silentLogger } from '../../../lib/core/log.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import type { WholeHost } from '../../support/lab/whole-host.ts';
import { parseJsonOutput } from '../problem-codes.ts';
import { type Check, type Violation, violation } from '../violation.ts';
import type { HostName } from './application.ts';
import type { Site } from './site.ts';
import type { Testbed } from './testbed.ts';

export const unless = (isMet: boolean, kind: string, subject: string, detail: string) =>
  isMet ? [] : [violation(kind, subject, detail)];

/** Turns an error of a check into a violation. */
export const orViolation =
  (kind: string, subject: string, check: Check): Check =>
  () =>
    check().catch((error: Error) => [violation(kind, subject, error.message)]);

/** Returns the address of each container on each network. */
export const listAddresses = ({ containers }: Site): Map<string, string> =>
  new Map(
    [...containers.values()].flatMap(({ key, addresses }) =>
      [...addresses].map(([network, address]) => [`${key} on ${network}`, address] as const),
    ),
  );

/** @param kept The addresses that containers had before a step that must not change them. */
export function checkAddresses(site: Site, kept: ReadonlyMap<string, string>): Violation[] {
  const owners = new Map<string, string>();
  return [...listAddresses(site)].flatMap(([owner, address]) => {
    const other = owners.get(address);
    const before = kept.get(owner) ?? address;
    owners.set(address, owner);
    return [
      ...unless(other === undefined, 'duplicate-address', address, `${owner} and ${other}`),
      ...unless(before === address, 'address-changed', owner, `from ${before} to ${address}`),
    ];
  });
}

/** Matches a true warning: in `listIntrusions`, each host forges the addresses of the others. */
const FORGERY = /keeps sending from \S+ without a grant.* belongs to this host or an admin/;

export const checkStatus = (testbed: Testbed, host: HostName): Check =>
  orViolation('router-silent', host, async () => {
    const [summary = ''] = (await testbed.askRouter(host, '/status')).trim().split('\n\n');
    const [heading = '', ...details] = summary.split('\n');
    const isExplained =
      /^WARNING: All \d+ hosts are connected; there are problems with grants$/.test(heading) &&
      details.every((line) => FORGERY.test(line));
    return isExplained
      ? []
      : unless(summary.startsWith('OK:'), 'status-false-alarm', host, summary);
  });

export const checkDoctor = (testbed: Testbed, host: HostName): Check =>
  orViolation('doctor-failed', host, async () => {
    const output = await testbed.hosts[host].host.ok('weave doctor --output=json || true');
    const { problems } = parseJsonOutput(output) as { problems: Problem[] };
    return problems
      .filter(({ message }) => !FORGERY.test(message))
      .map(({ code, message }) => violation('doctor-false-alarm', host, `${code}: ${message}`));
  });

/**
 * Checks a host that has no containers. It may only keep the addresses that are reserved for
 * Compose replicas, until they expire.
 */
export const checkLeaks = (testbed: Testbed, name: HostName): Check =>
  orViolation('router-silent', name, async () => {
    const { host } = testbed.hosts[name];
    const [links, names, allocations] = await Promise.all([
      host.ok("ip -o link show type veth | grep -vE '^[0-9]+: (eth0|vethwe-)' || true"),
      testbed.askRouter(name, '/status/dns'),
      testbed.askRouter(name, '/ip'),
    ]);
    const leases = readLeases(host);
    const permanent = leases.filter(({ expiresAtMs }) => expiresAtMs === undefined);
    const { owned } = JSON.parse(allocations) as { owned: { addrs: string[] }[] };
    // The host itself has one address.
    const count = owned.flatMap(({ addrs }) => addrs).length - 1;
    const detail = `${count} addresses for ${leases.length} reservations: ${allocations}`;
    const containerNames = names.split('\n').filter((line) => !/^(host\d\b|$)/.test(line));
    return [
      ...unless(links === '', 'link-leak', name, links),
      ...unless(containerNames.length === 0, 'name-leak', name, containerNames.join('\n')),
      ...unless(permanent.length === 0, 'lease-leak', name, JSON.stringify(permanent)),
      ...unless(count === leases.length, 'address-leak', name, detail),
    ];
  });

const leasesSchema = z.object({
  leases: z.array(z.looseObject({ expiresAtMs: z.number().optional() })).default([]),
});

/** Reads a copy of the saved leases, because loading a half-written journal would set it aside. */
function readLeases(host: WholeHost) {
  using folder = mkdtempDisposableSync(join(tmpdir(), 'leases-'));
  const [file = '', journal = ''] = ['json', 'journal'].map((suffix) => {
    const original = host.pathOf(`/var/lib/weave/weaveworkloads.${suffix}`);
    const copy = join(folder.path, suffix);
    if (existsSync(original)) cpSync(original, copy);
    return copy;
  });
  const state = new JournalledFile({ file, journal }, leasesSchema, silentLogger).load();
  if (state === null) throw new Error('workloads.json is missing or damaged');
  return state.leases;
}
