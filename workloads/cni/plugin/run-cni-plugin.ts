/**
 * The CNI plugin. It validates the runtime's request, forwards it to the router and prints the
 * response. It is kept small because the runtime starts it for every pod. DEL succeeds even if the
 * router is down: the request is spooled to disk and replayed later. An ADD for a Kubernetes pod
 * waits for the router.
 * Source: CNI specification 1.1.0 sections 2 and 4.
 */

import {
  CNI_CONTAINER_ID_PATTERN,
  CNI_INTERFACE_NAME_PATTERN,
  type CniCommand,
  CniError,
  CniErrorCode,
  type CniPluginName,
  type CniReply,
  type CniRequest,
  DEFAULT_CNI_VERSION,
  formatCniAttachmentId,
  isKubernetesPod,
  isThirdPartyIpam,
  parseAddressesFromCniArgs,
  parsePodIdFromCniArgs,
  SUPPORTED_CNI_VERSIONS,
} from '../../../lib/api/cni-endpoint.ts';
import { CNI_ROUTER_RESTART_WAIT_MS, CNI_ROUTER_WAIT_MS } from '../../../lib/api/transport.ts';
import { MAX_NESTING_DEPTH } from '../../../lib/core/limits.ts';
import { isNestedDeeperThan } from '../../../lib/core/untrusted-text.ts';

const COMMANDS: ReadonlySet<string> = new Set(['ADD', 'DEL', 'CHECK', 'STATUS', 'GC']);
const RETRY_INTERVAL_MS = 500;

export interface CniPluginDeps {
  readonly env: Readonly<NodeJS.ProcessEnv>;
  readonly readStdin: () => Promise<string>;
  /**
   * Sends a request to the router. Returns null if the router is not running.
   * @throws {CniError} If the request fails.
   */
  readonly sendToRouter: (request: CniRequest) => Promise<CniReply | null>;
  /**
   * Saves a DEL request to disk, so that the router can process it when it is running again. `key`
   * is the ID of the CNI attachment to delete.
   */
  readonly spoolRequest: (key: string, request: CniRequest) => Promise<void>;
  /**
   * Runs another plugin from CNI_PATH and returns its output.
   * @throws {CniError} If that plugin fails.
   */
  readonly runDelegatedPlugin: (
    type: string,
    command: CniCommand,
    stdin: string,
  ) => Promise<string>;
  /** Returns whether a router has set up this Kubernetes node since it last booted. */
  readonly isNodeSetUp: () => boolean;
  /** Returns the time on a monotonic clock. */
  readonly nowMs: () => number;
  readonly sleep: (ms: number) => Promise<void>;
}

export interface CniPluginOutput {
  readonly stdout: string;
  readonly exitCode: number;
}

/** Returns the plugin to run (`weave-net` or `weave-ipam`), based on the name of the executable. */
export const pluginFromBinaryName = (path: string): CniPluginName =>
  path.endsWith('weave-ipam') ? 'weave-ipam' : 'weave-net';

export async function runCniPlugin(
  plugin: CniPluginName,
  deps: CniPluginDeps,
): Promise<CniPluginOutput> {
  let version = DEFAULT_CNI_VERSION;
  try {
    const command = deps.env['CNI_COMMAND'] ?? '';
    const stdin = await deps.readStdin();
    const config = parseInput(stdin, command);
    if (typeof config['cniVersion'] === 'string') version = config['cniVersion'];
    if (command === 'VERSION') return print(versions(version));
    const request = makeRequest(plugin, command, config, deps.env);
    const waits = command === 'ADD' && isKubernetesPod(deps.env['CNI_ARGS'] ?? '');
    const sendToRouter = waits
      ? (sent: CniRequest) => askWithRetries(sent, deps)
      : deps.sendToRouter;
    return print(await perform(request, stdin, { ...deps, sendToRouter }));
  } catch (error) {
    const isCniError = error instanceof CniError;
    const code = isCniError ? error.code : CniErrorCode.failed;
    const msg = error instanceof Error ? error.message : String(error);
    const details = isCniError && error.details !== '' ? { details: error.details } : {};
    return { ...print({ cniVersion: version, code, msg, ...details }), exitCode: 1 };
  }
}

const versions = (version: string): object => ({
  cniVersion: (SUPPORTED_CNI_VERSIONS as readonly string[]).includes(version)
    ? version
    : SUPPORTED_CNI_VERSIONS.at(-1),
  supportedVersions: SUPPORTED_CNI_VERSIONS,
});

const print = (value: object | null): CniPluginOutput => ({
  stdout: value === null ? '' : `${JSON.stringify(value)}\n`,
  exitCode: 0,
});

function parseInput(stdin: string, command: string): Record<string, unknown> {
  // Older container runtimes send nothing on stdin for the VERSION command.
  if (command === 'VERSION' && stdin.trim() === '') return {};
  let value: unknown;
  try {
    value = JSON.parse(stdin);
  } catch (error) {
    throw new CniError(
      CniErrorCode.decode,
      'the network configuration is not valid JSON',
      String(error),
    );
  }
  if (isNestedDeeperThan(value, MAX_NESTING_DEPTH - 1)) {
    const text = `the network configuration has ${MAX_NESTING_DEPTH} or more levels of nesting`;
    throw new CniError(CniErrorCode.decode, text);
  }
  if (typeof value === 'object' && value !== null && !Array.isArray(value)) {
    return value as Record<string, unknown>;
  }
  throw new CniError(CniErrorCode.decode, 'the network configuration is not a JSON object');
}

function makeRequest(
  plugin: CniPluginName,
  command: string,
  config: Record<string, unknown>,
  env: CniPluginDeps['env'],
): CniRequest {
  if (!COMMANDS.has(command)) {
    const text = `CNI_COMMAND: "${command}" is unknown`;
    throw new CniError(
      CniErrorCode.invalidEnvironment,
      text,
      'this program is meant to be run by a CNI runtime',
    );
  }
  const hasAttachment = command !== 'STATUS' && command !== 'GC';
  const containerId = env['CNI_CONTAINERID'] ?? '';
  const ifName = env['CNI_IFNAME'] ?? '';
  const netns = env['CNI_NETNS'] ?? '';
  const missing = (name: string, what: string): CniError =>
    new CniError(CniErrorCode.invalidEnvironment, `${name}: expected ${what}`);
  if (hasAttachment && !CNI_CONTAINER_ID_PATTERN.test(containerId)) {
    throw missing('CNI_CONTAINERID', 'letters, digits, dots, dashes, underscores');
  }
  if (hasAttachment && !CNI_INTERFACE_NAME_PATTERN.test(ifName)) {
    throw missing('CNI_IFNAME', 'an interface name');
  }
  if ((command === 'ADD' || command === 'CHECK') && !netns.startsWith('/')) {
    throw missing('CNI_NETNS', 'a network namespace path');
  }
  // STATUS and GC do not apply to a container, so ignore the container's environment variables.
  const attachment = hasAttachment
    ? { containerId, netns, ifName }
    : { containerId: '', netns: '', ifName: '' };
  const request = { plugin, command: command as CniCommand, ...attachment, config };
  if (command !== 'ADD') return request;
  const args = env['CNI_ARGS'] ?? '';
  return {
    ...request,
    pod: parsePodIdFromCniArgs(args),
    arguments: parseAddressesFromCniArgs(args),
  };
}

/**
 * Repeats a request while the router is down or asks for a retry, for up to CNI_ROUTER_WAIT_MS.
 * After a reboot, the kubelet starts the router's pod and all other pods at the same time, and it
 * reports every failed ADD as a FailedCreatePodSandBox event. Repeating an ADD is safe, because the
 * command is idempotent.
 *
 * Once the node has been set up, the wait for a stopped router is short. On a full node, this pod
 * may have taken the room of the router's pod, and the kubelet cannot evict it during an ADD.
 */
async function askWithRetries(
  request: CniRequest,
  { sendToRouter, isNodeSetUp, nowMs, sleep }: CniPluginDeps,
): Promise<CniReply | null> {
  const deadlineMs = nowMs() + CNI_ROUTER_WAIT_MS;
  let lastSeenMs = nowMs();
  for (;;) {
    const reply = await sendToRouter(request);
    if (reply !== null) lastSeenMs = nowMs();
    const shouldRetry =
      reply === null
        ? nowMs() - lastSeenMs < CNI_ROUTER_RESTART_WAIT_MS || !isNodeSetUp()
        : 'error' in reply && reply.error.code === CniErrorCode.tryAgainLater;
    if (!shouldRetry || nowMs() >= deadlineMs) return reply;
    await sleep(RETRY_INTERVAL_MS);
  }
}

async function perform(
  request: CniRequest,
  stdin: string,
  { sendToRouter, spoolRequest, runDelegatedPlugin }: CniPluginDeps,
): Promise<object | null> {
  const { command, config, containerId, ifName, plugin } = request;
  const type = (config['ipam'] as { readonly type?: unknown } | undefined)?.type;
  const delegatedIpam = plugin === 'weave-net' && isThirdPartyIpam(type) ? type : null;
  if (delegatedIpam === null || command === 'DEL' || command === 'GC') {
    const reply = await sendToRouter(request);
    if (reply === null && command === 'DEL') {
      await spoolRequest(
        formatCniAttachmentId(String(config['name']), containerId, ifName),
        request,
      );
    }
    const result = reply === null && command === 'DEL' ? null : unwrap(reply, command);
    // Let the third-party IPAM plugin release the address only after the router has handled the
    // request. A released address may be given to another pod immediately.
    if (delegatedIpam !== null) await runDelegatedPlugin(delegatedIpam, command, stdin);
    return result;
  }
  const ipamText = await runDelegatedPlugin(delegatedIpam, command, stdin);
  const ipamResult: unknown = command === 'ADD' ? parseInput(ipamText, command) : undefined;
  try {
    return unwrap(await sendToRouter({ ...request, ipamResult }), command);
  } catch (error) {
    // If ADD failed, tell the third-party IPAM plugin to release the address that it just
    // allocated. Otherwise the address would leak.
    if (command === 'ADD') await runDelegatedPlugin(delegatedIpam, 'DEL', stdin).catch(() => {});
    throw error;
  }
}

/**
 * Returns the result from the router's reply.
 * @throws {CniError} If there is no reply or the reply is an error.
 */
function unwrap(reply: CniReply | null, command: CniCommand): object | null {
  if (reply === null) {
    const code = command === 'STATUS' ? CniErrorCode.notAvailable : CniErrorCode.tryAgainLater;
    const text = 'the Weave router is not responding on this host';
    throw new CniError(
      code,
      text,
      'the Weave router may still be starting; if this persists, check its log',
    );
  }
  if ('result' in reply) return reply.result;
  throw new CniError(reply.error.code, reply.error.msg, reply.error.details);
}
