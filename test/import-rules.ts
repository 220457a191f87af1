/**
 * The import rules of the source tree, which ARCHITECTURE.md draws. structure.test.ts applies them.
 */

const CLIENT_LIB = ['lib/core/', 'lib/api/', 'lib/health/'];
const PROTOCOL_LIB = ['lib/core/', 'lib/sys/'];
const PROTOCOLS = ['mesh/', 'fastdp/', 'ipam/', 'dns/'];
const MESH_INTERFACES =
  /^mesh\/.*(overlay-transport|gossip-channel|mesh-status-types|signed-record|keyring)\./;
const FEATURE_FACTS = 'features/facts.ts';
const ENTRY_POINTS = /^(features|workloads|host)\/(.+\/)?(index|context|options|state)\./;

/**
 * What each directory may import besides its own files, including as a type. The first row that
 * contains a file applies. `features/*` stands for any one feature.
 */
const MAY_IMPORT: Readonly<Record<string, readonly (string | RegExp)[]>> = {
  scripts: [...CLIENT_LIB, 'router/options/', 'cli/', 'deploy/', 'features/docker/'],
  deploy: [...CLIENT_LIB, 'router/options/', 'cli/'],
  cli: CLIENT_LIB,
  'features/dashboard/browser': CLIENT_LIB,
  'workloads/cni/plugin': CLIENT_LIB,
  router: ['lib/', ...PROTOCOLS, ENTRY_POINTS, FEATURE_FACTS],
  'features/*': ['lib/', ...PROTOCOLS, 'host/', 'workloads/', FEATURE_FACTS],
  features: ['lib/', ...PROTOCOLS, 'host/', 'workloads/'],
  workloads: ['lib/', ...PROTOCOLS, 'host/'],
  host: ['lib/', ...PROTOCOLS],
  fastdp: [...PROTOCOL_LIB, MESH_INTERFACES],
  ipam: [...PROTOCOL_LIB, MESH_INTERFACES],
  dns: [...PROTOCOL_LIB, MESH_INTERFACES],
  mesh: PROTOCOL_LIB,
  'lib/health': ['lib/core/', 'lib/api/'],
  'lib/api': ['lib/core/'],
  'lib/sys': ['lib/core/'],
  'lib/core': [],
};

/** Returns whether one file may import another. Both paths are relative to the project's root. */
export function mayImport(from: string, to: string): boolean {
  // The demo runs the protocols in its own process, on the benchmarks' peers.
  if (from.startsWith('scripts/demo-loopback.'))
    return /^(lib\/|mesh\/|bench\/micro\/start-peer\.)/.test(to);
  const source = findRow(from);
  const target = findRow(to);
  if (source === undefined || target === undefined) return false;
  // The browser code and the CNI plugin are programs of their own, inside another directory.
  const isProgram = /\/(browser|plugin)\/$/.test(target.directory);
  if (source.directory === target.directory || isProgram)
    return source.directory === target.directory;
  return source.allowed.some((it) => (typeof it === 'string' ? to.startsWith(it) : it.test(to)));
}

function findRow(path: string) {
  for (const [pattern, allowed] of Object.entries(MAY_IMPORT)) {
    const [directory] = new RegExp(`^${pattern.replace('*', '[^/]+')}/`).exec(path) ?? [];
    if (directory !== undefined) return { directory, allowed };
  }
  return undefined;
}
