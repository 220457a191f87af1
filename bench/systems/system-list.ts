/** Lists all benchmarked systems in table order, and selects the systems for a run. */
import { findProgram } from '../../lib/core/io/developer-tools.ts';
import type { BenchOptions } from '../options.ts';
import type { SystemUnderTest } from '../system.ts';
import { bareVeth } from './bare.ts';
import { nebula } from './nebula.ts';
import { openvpn } from './openvpn.ts';
import { weaveBenchmarkVariants } from './ours.ts';
import { tinc } from './tinc.ts';
import { vpncloud } from './vpncloud.ts';
import { vxlan } from './vxlan.ts';
import { vxlanInWireguardGo, wireguardGo } from './wireguard-go.ts';

export const SYSTEMS_UNDER_TEST: readonly SystemUnderTest[] = [
  ...[bareVeth, vxlan],
  ...[tinc, openvpn, vpncloud, nebula, wireguardGo, vxlanInWireguardGo],
  ...weaveBenchmarkVariants,
];

/** The systems that are measured on impaired links, unless `impaired --only` selects others. */
export const IMPAIRED_SYSTEM_IDS: readonly string[] = [bareVeth.id, wireguardGo.id, 'ours-aes'];
/** The systems that `apps` measures, unless `--only` selects others. */
const APPLICATION_SYSTEM_IDS: readonly string[] = [vxlan.id, nebula.id, wireguardGo.id, 'ours-aes'];

/**
 * Returns the systems that the options select. The list is empty for `--micro` or if `--only`
 * matches nothing.
 */
export function selectSystemsUnderTest(options: BenchOptions): SystemUnderTest[] {
  const { engines, microOnly, impairedOnly, appsOnly } = options;
  let { only } = options;
  if (only.length === 0 && options.against !== null) only = ['ours-aes'];
  if (only.length === 0 && impairedOnly) only = IMPAIRED_SYSTEM_IDS;
  if (only.length === 0 && appsOnly) only = APPLICATION_SYSTEM_IDS;
  if (microOnly) return [];
  return SYSTEMS_UNDER_TEST.filter((system) => {
    if (only.includes(system.id)) return true;
    if (system.optional === true && !(engines && system.group === 'ours')) return false;
    return only.length === 0 || only.includes(system.group);
  });
}

/** Returns a message that lists the system's missing binaries, or null if all are installed. */
export function describeMissingPrograms(system: SystemUnderTest): string | null {
  const searchPath = `${process.env['PATH'] ?? ''}:/usr/sbin:/sbin`;
  const missing = Object.entries(system.needs).filter(
    ([program]) => findProgram(program, searchPath) === null,
  );
  if (missing.length === 0) return null;
  const list = missing.map(([program, name]) => `${program} (Debian package ${name})`);
  return `required programs are not installed: ${list.join(', ')}`;
}
