/**
 * The CNI plugin: checks the request of the runtime, passes it on to the router and prints the
 * answer. It is as small as possible, because the runtime starts it for every pod. DEL also
 * succeeds without a router: the request is then kept on disk until one runs. Source: CNI
 * specification 1.1.0 sections 2 and 4.
 */
import {
  attachmentIdent,
  CniCode,
  type CniCommand,
  CniError,
  type CniPlugin,
  type CniReply,
  type CniRequest,
  CONTAINER_ID,
  DEFAULT_VERSION,
  INTERFACE_NAME,
  isForeignIpam,
  podOfArguments,
  SUPPORTED_VERSIONS,
  wishesInArguments,
} from '../../api/cni.js';

const COMMANDS: ReadonlySet<string> = new Set(['ADD', 'DEL', 'CHECK', 'STATUS', 'GC']);

export interface PluginDeps {
  readonly env: Readonly<Record<string, string | undefined>>;
  readonly stdin: () => Promise<string>;
  /** @returns null if no router answers. @throws {CniError} */
  readonly ask: (request: CniRequest) => Promise<CniReply | null>;
  /** Keeps a DEL on disk until a router performs it. @param key identifies the attachment. */
  readonly spool: (key: string, request: CniRequest) => Promise<void>;
  /** Runs another plugin from CNI_PATH. @returns its output. @throws {CniError} its error. */
  readonly delegate: (type: string, command: CniCommand, stdin: string) => Promise<string>;
}

export interface PluginOutput {
  readonly stdout: string;
  readonly exitCode: number;
}

/** Both plugins are one program. @param path the program's name as it was started. */
export const pluginNamed = (path: string): CniPlugin =>
  path.endsWith('weave-ipam') ? 'weave-ipam' : 'weave-net';

export async function runPlugin(plugin: CniPlugin, deps: PluginDeps): Promise<PluginOutput> {
  let version = DEFAULT_VERSION;
  try {
    const command = deps.env['CNI_COMMAND'] ?? '';
    const stdin = await deps.stdin();
    const config = parseInput(stdin, command);
    if (typeof config['cniVersion'] === 'string') version = config['cniVersion'];
    if (command === 'VERSION') return print(versions(version));
    const request = makeRequest(plugin, command, config, deps.env);
    return print(await perform(request, stdin, deps));
  } catch (error) {
    const isOurs = error instanceof CniError;
    const code = isOurs ? error.code : CniCode.failed;
    const msg = error instanceof Error ? error.message : String(error);
    const details = isOurs && error.details !== '' ? { details: error.details } : {};
    return { ...print({ cniVersion: version, code, msg, ...details }), exitCode: 1 };
  }
}

const versions = (version: string): object => ({
  cniVersion: (SUPPORTED_VERSIONS as readonly string[]).includes(version)
    ? version
    : SUPPORTED_VERSIONS.at(-1),
  supportedVersions: SUPPORTED_VERSIONS,
});

const print = (value: object | null): PluginOutput => ({
  stdout: value === null ? '' : `${JSON.stringify(value)}\n`,
  exitCode: 0,
});

function parseInput(stdin: string, command: string): Record<string, unknown> {
  // Old runtimes send no input with VERSION.
  if (command === 'VERSION' && stdin.trim() === '') return {};
  let value: unknown;
  try {
    value = JSON.parse(stdin);
  } catch (error) {
    throw new CniError(CniCode.decode, 'the network configuration is not JSON', String(error));
  }
  if (typeof value === 'object' && value !== null && !Array.isArray(value)) {
    return value as Record<string, unknown>;
  }
  throw new CniError(CniCode.decode, 'the network configuration is not an object');
}

function makeRequest(
  plugin: CniPlugin,
  command: string,
  config: Record<string, unknown>,
  env: PluginDeps['env'],
): CniRequest {
  if (!COMMANDS.has(command)) {
    const text = `CNI_COMMAND: "${command}" is unknown`;
    throw new CniError(
      CniCode.invalidEnvironment,
      text,
      'this program is meant to be run by a CNI runtime',
    );
  }
  const hasAttachment = command !== 'STATUS' && command !== 'GC';
  const containerId = env['CNI_CONTAINERID'] ?? '';
  const ifName = env['CNI_IFNAME'] ?? '';
  const netns = env['CNI_NETNS'] ?? '';
  const missing = (name: string, what: string): CniError =>
    new CniError(CniCode.invalidEnvironment, `${name}: expected ${what}`);
  if (hasAttachment && !CONTAINER_ID.test(containerId)) {
    throw missing('CNI_CONTAINERID', 'letters, digits, dots, dashes, underscores');
  }
  if (hasAttachment && !INTERFACE_NAME.test(ifName)) {
    throw missing('CNI_IFNAME', 'the name of an interface');
  }
  if ((command === 'ADD' || command === 'CHECK') && !netns.startsWith('/')) {
    throw missing('CNI_NETNS', 'the path of a network namespace');
  }
  // STATUS and GC concern no container, whatever the environment says.
  const attachment = hasAttachment
    ? { containerId, netns, ifName }
    : { containerId: '', netns: '', ifName: '' };
  const request = { plugin, command: command as CniCommand, ...attachment, config };
  if (command !== 'ADD') return request;
  const args = env['CNI_ARGS'] ?? '';
  const [pod, wishes] = [podOfArguments(args), wishesInArguments(args)];
  return {
    ...request,
    ...(pod === undefined ? {} : { pod }),
    ...(wishes === undefined ? {} : { arguments: wishes }),
  };
}

async function perform(
  request: CniRequest,
  stdin: string,
  { ask, spool, delegate }: PluginDeps,
): Promise<object | null> {
  const { command, config, containerId, ifName, plugin } = request;
  const type = (config['ipam'] as { readonly type?: unknown } | undefined)?.type;
  const foreign = plugin === 'weave-net' && isForeignIpam(type) ? type : null;
  if (foreign === null || command === 'DEL') {
    const reply = await ask(request);
    if (reply === null && command === 'DEL') {
      await spool(attachmentIdent(String(config['name']), containerId, ifName), request);
    }
    const result = reply === null && command === 'DEL' ? null : unwrap(reply, command);
    // Released after the interface is gone, because another container may get the address at once.
    if (foreign !== null) await delegate(foreign, command, stdin);
    return result;
  }
  const ipamText = await delegate(foreign, command, stdin);
  const ipamResult: unknown = command === 'ADD' ? parseInput(ipamText, command) : undefined;
  try {
    return unwrap(await ask({ ...request, ipamResult }), command);
  } catch (error) {
    // Nobody else would release the address that the other plugin has allocated.
    if (command === 'ADD') await delegate(foreign, 'DEL', stdin).catch(() => {});
    throw error;
  }
}

/** @throws {CniError} */
function unwrap(reply: CniReply | null, command: CniCommand): object | null {
  if (reply === null) {
    const code = command === 'STATUS' ? CniCode.notAvailable : CniCode.tryAgainLater;
    const text = 'the Weave router does not answer on this host';
    throw new CniError(code, text, 'it may still be starting; otherwise see its log');
  }
  if ('result' in reply) return reply.result;
  throw new CniError(reply.error.code, reply.error.msg, reply.error.details);
}
