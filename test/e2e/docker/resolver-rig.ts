/** Sets up Docker hosts and sends DNS queries for the tests of the containers' resolver. */
import type { TestContext } from 'node:test';
import { decode, encode, RECURSION_DESIRED } from 'dns-packet';
import { type DnsTransport, queryUpstream } from '../../../dns/io/query-upstream.ts';
import { DOCKER_RESOLVER } from '../../../features/docker/resolver/dns-diversion.ts';
import { parseIp } from '../../../lib/core/ip.ts';
import { openInetSocket } from '../../../lib/sys/inet-socket.ts';
import { withNetns } from '../../../lib/sys/netns.ts';
import { e2e } from '../../support/e2e.ts';
import { DockerHost } from '../../support/lab/docker.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { Workload } from '../../support/lab/workload.ts';
import { underLoad, waitFor } from '../../support/wait.ts';

export const RANGE = ['--ipalloc-range', '10.36.0.0/16', '--resolv-conf='];
export const SOON_MS = 20_000;
const PROJECT_LABEL = '--label=com.docker.compose.project=';

/** Returns the options with which Compose would start a service. */
export const service = (project: string, name: string, network: string): string[] => [
  `--net=${network}`,
  `--net-alias=${name}`,
  `${PROJECT_LABEL}${project}`,
  `--label=com.docker.compose.service=${name}`,
  '--label=com.docker.compose.oneoff=False',
];

/** Sends a query from a container, and returns the sorted addresses, or null without a response. */
export async function lookUp(
  pid: string,
  name: string,
  transport: DnsTransport = 'udp',
  timeoutMs = underLoad(8000),
): Promise<string[] | null> {
  const local = { ip: parseIp('127.0.0.1'), port: 0 };
  const socketFd = withNetns(`/proc/${pid}/ns/net`, () =>
    openInetSocket(transport, local, transport === 'tcp' ? DOCKER_RESOLVER : undefined),
  );
  const query = encode({ id: 7, flags: RECURSION_DESIRED, questions: [{ type: 'A', name }] });
  const { ip: address, port } = DOCKER_RESOLVER;
  const { signal } = new AbortController();
  const options = { address, port, transport, timeoutMs, signal, socketFd };
  const response = await queryUpstream(query, options).catch(() => null);
  if (response === null) return null;
  return (decode(response).answers ?? []).map((record) => `${Object(record).data}`).sort();
}

interface Rig {
  readonly h1: Host;
  readonly docker: DockerHost;
  readonly args: readonly string[];
  /** The address of a workload on h2 that is named `db`, `cache` and `printer`. */
  readonly remote: string;
}

export function resolverTest(
  name: string,
  body: (rig: Rig, t: TestContext) => Promise<void>,
): void {
  e2e(name, ['nsenter', 'tar', 'unshare'], async (lab, t: TestContext) => {
    const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
    await DockerHost.with(t, h1, async (docker) => {
      const args = [...RANGE, ...docker.routerArgs, h2.address];
      await h2.startRouter({ args: RANGE });
      await h1.startRouter({ args });
      await h1.waitEstablished(h2);
      const { address: remote } = await Workload.join(h2, 'remote');
      for (const label of ['db', 'cache', 'printer'])
        await h2.weaveOk('dns-add', remote, '-h', `${label}.weave.local`);
      await waitFor('the Docker network weave', SOON_MS, async () => {
        return (await docker.docker('network', 'inspect', 'weave')).code === 0;
      });
      await docker.ok('network', 'create', '--subnet=172.30.0.0/24', '--internal', 'local');
      await body({ h1, docker, args, remote }, t);
    });
  });
}
