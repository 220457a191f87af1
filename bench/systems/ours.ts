/**
 * Benchmarks Weave Net with each cipher and, with `--engines`, with each optional data path
 * variant. Workloads are attached using the CLI.
 */

import { join } from 'node:path';
import { WEAVER } from '../../test/support/bundles.ts';
import { Host, ownRouter, type RouterKind } from '../../test/support/lab/host.ts';
import { Workload } from '../../test/support/lab/workload.ts';
import { run } from '../../test/support/shell.ts';
import { waitFor } from '../../test/support/wait.ts';
import { parseMetric } from '../measure/parse.ts';
import { createPreloadOption } from '../preload-option.ts';
import type { BenchNetwork } from '../setting.ts';
import type { SystemUnderTest } from '../system.ts';

const MAX_REASON_CHARACTERS = 300;
const PATH_MTU_DEADLINE_MS = 20_000;
const PASSWORD = 'a-password-of-the-benchmark';

interface Variant {
  readonly id: string;
  readonly label: string;
  /** The expected cipher. `none` runs the router without a password. */
  readonly cipher: 'aegis-256' | 'aes-256-gcm' | 'nacl' | 'none';
  /**
   * Alternative sets of router flags. The first set that the router accepts is used, so that older
   * router versions can be benchmarked too.
   */
  readonly flags: readonly (readonly string[])[];
  readonly optional?: boolean;
  /** The transport (`sleeve` or `fastdp`) that the connection must use. Defaults to `sleeve`. */
  readonly overlay?: string;
  /** Whether the hosts connect over an IPv6 underlay. */
  readonly isOverIpv6?: boolean;
  /** Whether both routers check every frame against 100 guarded ranges. */
  readonly isGuarded?: boolean;
  /** Whether the sender is a worker, and the receiver an admin with a rule for its workload. */
  readonly isToAdmin?: boolean;
}

const AEGIS = ['--cipher', 'aegis-256'];
const AES = ['--cipher', 'aes-256-gcm'];
const NACL = ['--cipher', 'nacl'];
const OVER_IPV4: readonly Variant[] = [
  { id: 'ours-aes', label: 'Weave Net, AES-256-GCM', cipher: 'aes-256-gcm', flags: [AES] },
  { id: 'ours-aegis', label: 'Weave Net, AEGIS-256', cipher: 'aegis-256', flags: [AEGIS] },
  // Older routers support only NaCl and have no --cipher flag.
  { id: 'ours-nacl', label: 'Weave Net, NaCl', cipher: 'nacl', flags: [NACL, []] },
  { id: 'ours-plain', label: 'Weave Net, plaintext', cipher: 'none', flags: [['--no-fastdp'], []] },
  {
    id: 'ours-kernel',
    label: 'Weave Net, plaintext, kernel data path',
    cipher: 'none',
    flags: [[]],
    overlay: 'fastdp',
  },
];
const VARIANTS: readonly Variant[] = [
  ...OVER_IPV4,
  ...['ours-aes', 'ours-kernel'].map(overIpv6),
  {
    id: 'ours-aes-guarded',
    label: 'Weave Net, AES-256-GCM, between workers',
    cipher: 'aes-256-gcm',
    flags: [AES],
    optional: true,
    isGuarded: true,
  },
  {
    id: 'ours-aes-worker',
    label: 'Weave Net, AES-256-GCM, from a worker to an admin',
    cipher: 'aes-256-gcm',
    flags: [AES],
    optional: true,
    isToAdmin: true,
  },
  ...engine('no-groups', ['--disable=udp-segment,udp-gro,tap-segmentation,tap-join']),
  ...engine('no-vnet', ['--disable=tap-checksum']),
];

/** Returns a copy of an IPv4 variant that uses an IPv6 underlay. */
function overIpv6(id: string): Variant {
  const variant = OVER_IPV4.find((candidate) => candidate.id === id) as Variant;
  const label = `${variant.label}, over IPv6`;
  return { ...variant, id: `${id}-ipv6`, label, isOverIpv6: true, optional: true };
}

function engine(name: string, flags: readonly string[]): Variant[] {
  const variant = (
    cipher: Variant['cipher'],
    id: string,
    label: string,
    lists: readonly (readonly string[])[],
  ): Variant => ({
    id: `ours-${id}-${name}`,
    label: `Weave Net, ${label} ${flags.join(' ')}`,
    cipher,
    flags: lists,
    optional: true,
  });
  return [
    variant('aes-256-gcm', 'aes', 'AES-256-GCM', [[...AES, ...flags]]),
    variant('nacl', 'nacl', 'NaCl', [[...NACL, ...flags], flags]),
    variant('none', 'plain', 'plaintext', [['--no-fastdp', ...flags], flags]),
  ];
}

/**
 * Validates router flags with --check-config. Returns the error message, or null if they are
 * accepted.
 */
async function checkFlags(program: string, flags: readonly string[]): Promise<string | null> {
  const result = await run([process.execPath, program, '--check-config', ...flags]);
  if (result.code === 0) return null;
  const why = result.stderr.trim().replaceAll(/\s+/g, ' ').slice(0, MAX_REASON_CHARACTERS);
  return `the router rejected its configuration (${flags.join(' ') || 'default flags'}): ${why}`;
}

async function loopDelayP99Ms(hosts: readonly Host[]): Promise<number | null> {
  let worst: number | null = null;
  for (const host of hosts) {
    const { body } = await host.api('GET', '/metrics');
    const seconds = parseMetric(body, 'weave_event_loop_delay_seconds', '{statistic="p99"}');
    if (seconds !== null) worst = Math.max(worst ?? 0, seconds * 1000);
  }
  return worst;
}

/** Returns a router that Node.js runs with these arguments, which end with the program. */
export const createRouterKind = (nodeArguments: readonly string[]): RouterKind => ({
  ...ownRouter,
  argv: (...args) =>
    ownRouter.argv(...args).flatMap((word) => (word === WEAVER ? nodeArguments : word)),
});

async function startVariant(
  network: BenchNetwork,
  variant: Variant,
  program: string,
  flags: readonly string[],
) {
  const preload = variant.isGuarded
    ? [createPreloadOption(join(import.meta.dirname, '../guard-preload.ts'))]
    : [];
  const kind = createRouterKind([...preload, program]);
  const hosts = network.hosts.map(
    ({ index, netns, address, ipv6 }) =>
      new Host(network.lab, index, netns, [variant.isOverIpv6 === true ? ipv6 : address], kind),
  ) as [Host, Host];
  const [h1, h2] = hosts;
  const args = ['--mtu', `${network.workloadMtu}`, ...flags];
  const password = variant.cipher === 'none' ? {} : { password: PASSWORD };
  await h1.startRouter({ args, ...password });
  await h2.startRouter({ args, ...password, peers: [h1.address] });
  await h1.waitEstablished(h2);
  // The router reports the cipher together with the path MTU, shortly after the connection is
  // established.
  const attrs = await waitFor('path MTU', PATH_MTU_DEADLINE_MS, async () => {
    const { Attrs } = await h2.waitEstablished(h1);
    const isAsWanted = Attrs?.['name'] === (variant.overlay ?? 'sleeve');
    return Attrs?.['mtu'] === undefined || !isAsWanted ? null : Attrs;
  });
  // An encrypted connection without a `cipher` attribute uses NaCl. The attribute is omitted in
  // that case for compatibility with Weave Net 2.
  const cipher = attrs['encrypted'] === true ? (attrs['cipher'] ?? 'nacl') : 'none';
  if (cipher !== variant.cipher) {
    throw new Error(
      `the connection did not negotiate the expected cipher: ${JSON.stringify(attrs)}`,
    );
  }
  // Each build needs its own CLI, because the API between the two can change.
  const weave = async (host: Host, ...words: string[]): Promise<void> => {
    const cli = [process.execPath, join(program, '../../cli/weave.ts'), ...words];
    const env = { WEAVE_SOCKET: host.socketPath };
    const { code, stderr } = await network.lab.exec(host.netns, cli, { env });
    if (code !== 0) throw new Error(`weave ${words[0]} failed: ${stderr}`);
  };
  const attach = async (host: Host, label: string, cidr: string): Promise<Workload> => {
    const workload = new Workload(host, label, cidr);
    await weave(host, 'attach', cidr, workload.netns, '--no-gateway');
    return workload;
  };
  const from = await attach(h1, 'w1', '10.77.0.1/24');
  const to = await attach(h2, 'w2', '10.77.0.2/24');
  if (variant.isToAdmin) {
    await weave(h2, 'password', 'rotate', '--yes');
    await weave(h2, 'grant', '--remove', h1.name, '*');
    await weave(h2, 'allow', '--yes', from.address, to.address);
  }
  return {
    from,
    to,
    pids: hosts.map((host) => host.router?.pid ?? -1),
    note: `${flags.join(' ') || 'default flags'}: ${JSON.stringify(attrs)}`,
    loopDelayP99Ms: () => loopDelayP99Ms(hosts),
  };
}

function createSystem(variant: Variant, program = WEAVER): SystemUnderTest {
  let accepted: readonly string[] = [];
  return {
    id: variant.id,
    label: variant.label,
    group: 'ours',
    optional: variant.optional ?? false,
    needs: { nft: 'nftables' },
    refusal: async () => {
      let last: string | null = null;
      for (const flags of variant.flags) {
        last = await checkFlags(program, flags);
        accepted = flags;
        if (last === null) return null;
      }
      return last;
    },
    start: (network) => startVariant(network, variant, program, accepted),
  };
}

export const weaveBenchmarkVariants: readonly SystemUnderTest[] = VARIANTS.map((variant) =>
  createSystem(variant),
);

/** Returns one of `weaveBenchmarkVariants` with the router from another `dist` directory. */
export function createVariantOfBuild(id: string, dist: string): SystemUnderTest {
  const variant = VARIANTS.find((each) => each.id === id) as Variant;
  return createSystem(variant, join(dist, 'router/main.js'));
}
