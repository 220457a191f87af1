/**
 * HTTP servers and clients for cluster tests. Each server responds with its name and the client's
 * address.
 */
import { type Ip, parseIpOrNull } from '../../../lib/core/ip.ts';
import type { RunResult } from '../shell.ts';
import { waitFor } from '../wait.ts';
import { type Cluster, isReady, KUBECTL_INTERVAL_MS, type PodView } from './cluster.ts';
import { BUSYBOX_IMAGE } from './images.ts';
import type { ClusterNode } from './node.ts';

export const WEB_PORT = 8080;
const LIMIT_MS = 120_000;

/** Runs a command in a particular location: in a pod, on a node or outside the cluster. */
export type CommandRunner = (argv: readonly string[]) => Promise<RunResult>;

export interface WebResponse {
  /** Name of the server that responded, or empty if there was no response. */
  readonly by: string;
  /** Client address as seen by the server. */
  readonly client: Ip | null;
}

/** Returns a shell command that runs the web server with `folder` as its document root. */
export function serveCommand(name: string, folder: string, port = WEB_PORT): string {
  const script = `${folder}/cgi-bin/who`;
  return [
    `mkdir -p ${folder}/cgi-bin`,
    `printf '#!/bin/sh\\necho; echo "${name} $REMOTE_ADDR"\\n' > ${script}`,
    `chmod +x ${script}`,
    `exec busybox httpd -f -p ${port} -h ${folder}`,
  ].join('; ');
}

export interface WebPodOptions {
  /** If set, the pod uses the host network and listens on this port. */
  readonly hostNetworkPort?: number;
  /** Host port to forward to the pod. */
  readonly hostPort?: number;
}

export function webPod(name: string, node: ClusterNode, options: WebPodOptions = {}): object {
  const { hostNetworkPort, hostPort } = options;
  const command = ['sh', '-c', serveCommand(name, '/www', hostNetworkPort)];
  const ports = hostPort === undefined ? [] : [{ containerPort: WEB_PORT, hostPort }];
  return {
    apiVersion: 'v1',
    kind: 'Pod',
    metadata: { name, labels: { app: name } },
    spec: {
      nodeName: node.name,
      terminationGracePeriodSeconds: 0,
      hostNetwork: hostNetworkPort !== undefined,
      containers: [{ name: 'web', image: BUSYBOX_IMAGE, command, ports }],
    },
  };
}

/** Returns a Service for the named web pod. `more` is merged into its spec. */
export const webService = (name: string, more: object = {}): object => ({
  apiVersion: 'v1',
  kind: 'Service',
  metadata: { name },
  spec: { selector: { app: name }, ports: [{ port: 80, targetPort: WEB_PORT }], ...more },
});

/** Waits until the named pods in the default namespace are ready. */
export async function readyPods(
  cluster: Cluster,
  names: readonly string[],
): Promise<Map<string, PodView>> {
  const readyOnes = async (): Promise<Map<string, PodView> | null> => {
    const text = await cluster.kubectlOk('get', 'pods', '-o', 'json');
    const { items } = JSON.parse(text) as { items: PodView[] };
    const ready = new Map(items.filter(isReady).map((pod) => [pod.metadata.name, pod]));
    return names.every((name) => ready.has(name)) ? ready : null;
  };
  return await waitFor(`pods ${names.join()}`, LIMIT_MS, readyOnes, KUBECTL_INTERVAL_MS);
}

export const inPod =
  (cluster: Cluster, name: string): CommandRunner =>
  (argv) =>
    cluster.kubectl('exec', name, '--', ...argv);

/** Sends an HTTP request from the given location. The default port is the one that Services use. */
export async function queryWebServer(
  from: CommandRunner,
  address: string,
  port = 80,
  timeoutSeconds = 2,
): Promise<WebResponse> {
  // Use nc, because wget in Debian's static busybox crashes when it resolves an address.
  const request = `printf 'GET /cgi-bin/who HTTP/1.0\\r\\n\\r\\n' | busybox nc -w ${timeoutSeconds} ${address} ${port}`;
  const { stdout } = await from(['sh', '-c', request]);
  const match = /\n(\S+) \[?([^\s\]]+)\]?\s*$/.exec(stdout);
  return { by: match?.[1] ?? '', client: parseIpOrNull(match?.[2] ?? '') };
}
