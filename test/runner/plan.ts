/** Which test files run, and in which order. */
import { readdirSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';

const here = dirname(dirname(fileURLToPath(import.meta.url)));

/**
 * They take longest and begin first, so that the run does not end with one of them. Those that
 * mostly wait are on top: they run while others compute.
 */
export const LONGEST: readonly string[] = [
  'e2e/documents/examples',
  'e2e/host/docker',
  'e2e/mesh/come-back',
  'e2e/ipam/reclaim',
  'e2e/docker/managed-plugin',
  'e2e/docker/plugin',
  'e2e/router/remedies',
  'e2e/router/doctor',
  'e2e/router/alerts',
  'e2e/router/package',
  'e2e/overlay/faults',
  'e2e/overlay/paths',
  'e2e/overlay/paths-in-kernel',
  'e2e/page/page',
  'e2e/overlay/one-way',
  'e2e/ipam/mesh',
  'e2e/npc/policies',
  'e2e/npc/isolation',
  'e2e/overlay/mtu',
  'e2e/kubernetes/node',
  'e2e/ipam/host',
];

export interface Plan {
  /** Files that compute. As many run at a time as there are processors. */
  readonly computing: readonly string[];
  /** Files with hosts. More run at a time, because hosts mostly wait. */
  readonly hosts: readonly string[];
  /** Files with a cluster. Hardly anything but waiting: one always runs beside all others. */
  readonly clusters: readonly string[];
}

/** @param groups folders or files of `test/`, or `import-rules`: code and documents as `npm run check`. @param only part of the files' names. */
export function planOf(groups: readonly string[], only: string): Plan {
  const chosen = groups.flatMap(filesOf).filter((name) => `${name}.test.js`.includes(only));
  const rank = (name: string): number => (LONGEST.includes(name) ? LONGEST.indexOf(name) : 1e3);
  return {
    computing: chosen.filter((name) => !hasHosts(name) && !hasCluster(name)),
    hosts: chosen.filter(hasHosts).sort((a, b) => rank(a) - rank(b)),
    clusters: chosen.filter(hasCluster),
  };
}

const hasHosts = (name: string): boolean => /^(e2e|interop|boot)\//.test(name);
const hasCluster = (name: string): boolean => name.startsWith('cluster/');

/** @returns names such as `unit/core/text`, in alphabetical order. */
export function filesOf(group: string): string[] {
  if (group === 'import-rules') return ['documents', 'import-rules'];
  const [folder = ''] = group.split('/');
  return readdirSync(join(here, folder), { recursive: true, encoding: 'utf8' })
    .filter((file) => file.endsWith('.test.js'))
    .map((file) => join(folder, file.slice(0, -'.test.js'.length)))
    .filter((name) => name.startsWith(group))
    .sort();
}

export const pathOf = (name: string): string => join(here, `${name}.test.js`);
