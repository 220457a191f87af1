/**
 * Builds and validates the router's configuration from the command line, the environment and the
 * configuration file, in that order of precedence. The password is not part of the configuration
 * object, so that the configuration is safe to log.
 */

import { buildDockerConfig } from '../../features/docker/options.ts';
import { buildNetworkPolicyConfig } from '../../features/kubernetes/network-policy/options.ts';
import {
  buildKubernetesConfig,
  type KubernetesConfig,
  mergeManifestSettings,
} from '../../features/kubernetes/options.ts';
import { buildHostConfig } from '../../host/options.ts';
import { DEFAULT_PASSWORD_PATH } from '../../lib/api/host-resource-names.ts';
import type { KnownPasswords } from '../../lib/api/join/io/join-files.ts';
import { NETWORK_WIDE_OPTION_NAMES } from '../../lib/api/join/join-endpoints.ts';
import type { LaunchPlan } from '../../lib/api/settings-endpoint.ts';
import { decodeUtf8 } from '../../lib/core/bytes.ts';
import { ConfigError, errorText } from '../../lib/core/errors.ts';
import { formatHelpTable } from '../../lib/core/help-text.ts';
import { isLoopback } from '../../lib/core/listen-address.ts';
import {
  formatOptionHelp,
  type OptionSpec,
  type OptionValuesAndPeers,
  type OptionValueWithSource,
} from '../../lib/core/option-spec.ts';
import { trimVariables } from '../../lib/core/pasted-text.ts';
import { parseTargetAddress } from '../../lib/core/peer-target-address.ts';
import { toSafeNickname } from '../../lib/core/untrusted-text.ts';
import { CIPHERS } from '../../mesh/peer/negotiate-cipher.ts';
import {
  buildIpamConfig,
  getIpamConfigWarnings,
  type IpamConfig,
} from '../../workloads/addresses/options.ts';
import { buildDnsConfig } from '../../workloads/names/options.ts';
import { buildWorkloadsConfig } from '../../workloads/options.ts';
import type { EarlierNetwork } from './earlier-network.ts';
import { checkLegacyVariables } from './legacy-env-variables.ts';
import { findListenerConflicts } from './listener-conflicts.ts';
import {
  type FileReader,
  type FileReadResult,
  type PasswordSource,
  readPassword,
  SYSTEMD_CREDENTIAL_NAME,
} from './load-password.ts';
import {
  MAX_REPORTED_ERRORS,
  parseCommandLineSettings,
  parseConfigFileSettings,
  readEnvironmentSettings,
  suggestSimilarOption,
} from './option-sources.ts';
import {
  countAvailableLanes,
  dashesOf,
  type OptionName,
  optionGroups,
  optionSpecs,
  type RouterOptionValues,
  unsupportedOptions,
} from './option-table.ts';
import { isWeakPassword } from './password-strength.ts';
import { mergeSettingsIntoYaml } from './save-settings.ts';

export type RouterConfig = ReturnType<typeof buildConfig>;

function buildConfig(
  values: RouterOptionValues,
  peers: readonly string[],
  ipam: IpamConfig | null,
  kubernetes: KubernetesConfig | null,
  hostName: string,
) {
  return Object.freeze({
    /**
     * The local addresses on which to accept peer connections: at most one IPv4 and one IPv6
     * address. If the list is empty, the router listens on all addresses.
     */
    host: Object.freeze(values.host),
    port: values.port,
    /**
     * The oldest protocol version to accept, or null for the default. See
     * peers/mesh-settings.ts.
     */
    minProtocolVersion: values['min-protocol-version'],
    maxProtocolVersion: values['max-protocol-version'],
    /** The peer name, or null to choose one automatically. See peers/choose-peer-name.ts. */
    name: values.name,
    nickname: toSafeNickname(values.nickname || hostName),
    /**
     * Whether the router's nickname is updated when the hostname changes. This is the case unless
     * `--nickname` is set.
     */
    followsHostName: values.nickname === '',
    trustedSubnets: Object.freeze(values['trusted-subnets']),
    /** The ciphers allowed for data traffic, in order of preference. The list is never empty. */
    ciphers: Object.freeze(values.cipher),
    /** The value of `--cipher`, or null if it allows every cipher of this release. */
    cipherRestriction: values.cipher.length < CIPHERS.length ? values.cipher.join() : null,
    /** The optional data plane features that the user turned off with `--disable`. */
    disabled: Object.freeze(values.disable),
    /** The number of additional forwarding threads, or null to choose it from the CPU count. */
    lanes: Math.min(values.lanes, countAvailableLanes(values)),
    /** Whether the kernel may forward the frames of unencrypted connections. */
    fastdp: !values['no-fastdp'],
    /** The hosts whose traffic must travel over TCP: nicknames, peer names or `all`. */
    forceTcp: Object.freeze(values['force-tcp']),
    ...buildWorkloadsConfig(values),
    /** Whether to sample traffic to report the busiest flows. */
    sampleFlows: values['sample-flows'],
    ...buildNetworkPolicyConfig(values),
    discovery: !values['no-discovery'],
    /**
     * Whether to ask the NAT gateway, using NAT-PMP, to forward the router's port to this host.
     * This makes the router reachable from outside the NAT.
     */
    mapsPorts: !values['no-port-mapping'] && !values['no-discovery'],
    /** Whether to announce this router and discover others on the local network. */
    lanDiscovery: values.discovery === 'multicast',
    resume: values.resume,
    /**
     * Whether to replace the router process that is already running on this host (`--take-over`).
     */
    takeOver: values['take-over'],
    /** Maximum number of peer connections, or 0 for no limit. */
    connLimit: values['conn-limit'],
    /**
     * In a network with up to this many hosts, every host connects directly to every other host. In
     * larger networks, hosts connect on demand. Set with `--eager`.
     */
    eager: values.eager,
    /** The configured peers, each as `host[:port]`. */
    peers: Object.freeze([...peers]),
    http: values['http-addr'],
    /**
     * Who may make changes through the TCP control API: `root` (only root on this host) or `any`
     * (any client).
     */
    httpChanges: values['http-changes'],
    status: values['status-addr'],
    metrics: values['metrics-addr'],
    /** The public networks that may use the two metrics listeners. */
    metricsClients: Object.freeze(values['metrics-allow']),
    /** The path of the root-only control socket, or null if it is disabled. */
    socketPath: values.socket === '' ? null : values.socket,
    ...buildHostConfig(values),
    /**
     * The names of additional Docker bridges, from `--docker-bridge`. Docker's default bridge names
     * are always recognised.
     */
    dockerBridges: Object.freeze(values['docker-bridge']),
    dbPrefix: values['db-prefix'],
    hostRoot: values['host-root'],
    /** The DNS configuration, or null if DNS is disabled. */
    dns: buildDnsConfig(values),
    /** The IPAM configuration, or null if IPAM is disabled. */
    ipam,
    /** The Unix sockets of the Docker API, in the order in which they are queried. */
    engineSockets: Object.freeze(values['docker-api']),
    docker: buildDockerConfig(values),
    logLevel: values['log-level'],
    logFormat: values['log-format'],
    /** The Kubernetes configuration, or null if this host is not a cluster node. */
    kubernetes,
  });
}

export interface LoadedConfig {
  readonly config: RouterConfig;
  /**
   * The configured password, which must never be logged. If it is null and this host is not a
   * member, the router either generates a password in `passwordFile`, or runs without encryption
   * if there is no such file.
   */
  readonly password: Uint8Array | null;
  /** Whether the stored state shows that this host belongs to an encrypted network. */
  readonly isMember: boolean;
  readonly earlierNetwork: EarlierNetwork;
  /** Whether the router runs without a password only because it has done so before. */
  readonly isUnencryptedByAccident: boolean;
  /**
   * The path of the password file, or null if the password is not in a file that the router can
   * update.
   */
  readonly passwordFile: string | null;
  /** Warnings to write to the log. */
  readonly warnings: readonly string[];
  /** Warnings about settings in the configuration file that another source overrides. */
  readonly overrideWarnings: readonly string[];
  /** The user's options formatted as `name=value` pairs for logging, with secrets redacted. */
  readonly optionsForLog: string;
  /**
   * The user's options as command-line arguments for starting another router process. The password
   * and the peers are omitted.
   */
  readonly args: readonly string[];
  /**
   * The parsed values of all options except the password. A configuration reload compares them with
   * the new values to find out what changed.
   */
  readonly options: Readonly<Record<string, unknown>>;
  /** The names of the options that any source sets. */
  readonly givenOptions: readonly string[];
}

export interface ConfigInput {
  /** The command-line arguments, without the interpreter and the script name. */
  readonly argv: readonly string[];
  readonly env: Readonly<NodeJS.ProcessEnv>;
  readonly readFile: FileReader;
  /** Returns the kind of network that the state at this path prefix belongs to. */
  readonly readEarlierNetwork?: (dbPrefix: string) => EarlierNetwork;
  readonly readKnownPasswords?: (dbPrefix: string) => KnownPasswords;
  readonly hostName: string;
  readonly version: string;
}

/**
 * What the `weaver` process should do, according to its options: run the router, print the peer
 * name, describe a launch, or print a message and exit.
 */
export type StartupAction =
  | { readonly kind: 'run' | 'print-peer-name'; readonly loaded: LoadedConfig }
  | { readonly kind: 'print-identity'; readonly loaded: LoadedConfig; readonly plan: LaunchPlan }
  | {
      readonly kind: 'exit';
      readonly code: number;
      readonly stdout: string;
      readonly stderr: string;
    };

/** The exit code that Weave Net 2 uses for unknown options. */
const OPTION_EXIT_CODE = 125;
const BAD_INPUT_EXIT_CODE = 2;

export function parseStartupAction(given: ConfigInput): StartupAction {
  const input = { ...given, env: trimVariables(given.env) };
  const typed = parseCommandLineSettings(input.argv);
  const asked = (option: OptionName): boolean => {
    const value = typed.settings.findLast((setting) => setting.option === option)?.value;
    return optionSpecs[option].schema.safeParse(value ?? 'false').data === true;
  };
  const argv = asked('kubernetes')
    ? mergeManifestSettings(typed, input.env, parseCommandLineSettings)
    : typed;
  if (asked('help')) return exit(0, helpText(), '');
  if (asked('version')) return exit(0, `weave ${input.version}\n`, '');
  if (argv.unknownFlag !== null && !asked('check-config')) {
    const hint = suggestSimilarOption(argv.unknownFlag.replace(/^-+/, ''), '--');
    const text = `weaver: unknown option ${argv.unknownFlag}; ${hint}\n`;
    return exit(OPTION_EXIT_CODE, '', text);
  }
  const { loaded, errors } = loadConfig(input, argv);
  if (loaded === null) {
    const lines = errors.slice(0, MAX_REPORTED_ERRORS).map(({ message }) => message);
    if (errors.length > lines.length) lines.push('and further errors');
    return exit(BAD_INPUT_EXIT_CODE, '', `${lines.join('\n')}\n`);
  }
  if (asked('print-identity')) {
    const { warnings, overrideWarnings } = loaded;
    const configFile = buildConfigFile(input, argv);
    const inheritedSettings = listInheritedSettings(input, argv, loaded);
    const givenPeers = typed.peers;
    const plan = { warnings, overrideWarnings, givenPeers, inheritedSettings, configFile };
    return { kind: 'print-identity', loaded, plan };
  }
  if (asked('check-config')) {
    const warnings = [...loaded.overrideWarnings, ...loaded.warnings];
    return exit(0, 'ok\n', warnings.map((warning) => `warning: ${warning}\n`).join(''));
  }
  return { kind: asked('print-peer-name') ? 'print-peer-name' : 'run', loaded };
}

/** Returns the configuration file with the given settings merged in. It never has a password. */
function buildConfigFile(input: ConfigInput, argv: OptionValuesAndPeers): LaunchPlan['configFile'] {
  // `weave launch` passes a password in the environment, and stores it in the default password file.
  const stored = input.env['WEAVE_PASSWORD'] ? { WEAVE_PASSWORD_FILE: DEFAULT_PASSWORD_PATH } : {};
  const settings = [...readEnvironmentSettings({ ...input.env, ...stored }), ...argv.settings];
  const { path, reading } = findConfigFile(input, settings);
  const text = mergeSettingsIntoYaml(reading.ok ? reading.text : '', { ...argv, settings });
  return { path, text };
}

function listInheritedSettings(
  input: ConfigInput,
  argv: OptionValuesAndPeers,
  { isMember }: LoadedConfig,
): string[] {
  const given = [...readEnvironmentSettings(input.env), ...argv.settings];
  const omitted = new Set([
    ...given.map(({ option }) => (option === 'password' ? 'password-file' : option)),
    // The user did not choose these, because `weave join` copies them from the existing network.
    ...NETWORK_WIDE_OPTION_NAMES,
  ]);
  return readConfigFile(input, given).settings.flatMap(({ option, value }) => {
    if (omitted.has(option)) return [];
    if (option !== 'password-file') return `${option}: ${value}`;
    return value === '' && !isMember ? 'no password, so traffic is not encrypted' : [];
  });
}

function exit(code: number, stdout: string, stderr: string): StartupAction {
  return { kind: 'exit', code, stdout, stderr };
}

function loadConfig(
  input: ConfigInput,
  argv: OptionValuesAndPeers,
): { loaded: LoadedConfig | null; errors: readonly ConfigError[] } {
  const env = readEnvironmentSettings(input.env);
  const file = readConfigFile(input, [...env, ...argv.settings]);
  const errors: ConfigError[] = [
    ...argv.errors,
    ...file.errors,
    ...checkLegacyVariables(input.env, input.version),
  ];
  // List the sources in increasing order of precedence, because the last setting wins.
  const settings = [...file.settings, ...env, ...argv.settings];
  const overrideWarnings = settingsWithoutEffect(file, [...env, ...argv.settings], argv);
  const warnings: string[] = [];
  errors.push(...checkUnsupportedOptions(settings));
  const values = parseValues(settings, errors);
  const peers = argv.peers.length > 0 ? argv.peers : file.peers;
  for (const peer of peers) {
    try {
      parseTargetAddress(peer);
    } catch (error) {
      errors.push(peerError(peer, errorText(error), argv, file));
    }
  }
  const earlierNetwork = (values && input.readEarlierNetwork?.(values['db-prefix'])) ?? 'none';
  let isMember = earlierNetwork === 'encrypted';
  let password: Uint8Array | null = null;
  let passwordFile: string | null = null;
  let isUnencryptedByAccident = false;
  try {
    const source = passwordSource(file.settings, env, argv.settings, input);
    // On Kubernetes, a password from the cluster, even an empty one, decides about encryption.
    if (values?.kubernetes === true && source !== null) isMember = false;
    const known = values && source ? input.readKnownPasswords?.(values['db-prefix']) : undefined;
    // Until its peers have let it in, the stored password may be the wrong one of two similar ones.
    const isEntering = peers.length > 0 && (!isMember || known?.isAlone === true);
    const found = readPassword(source, input.readFile, {
      isMember,
      known: isEntering && isMember ? undefined : known,
      isForExistingNetwork:
        values?.kubernetes === true || earlierNetwork === 'weave-net-2' || isEntering,
    });
    password = found.password;
    passwordFile = found.file;
    warnings.push(...found.warnings);
    const isUnset = source === null || (source === DEFAULT_PASSWORD_SOURCE && password === null);
    if (isUnset && !isMember && values?.kubernetes === false) {
      // A generated password would cut this host off from an unencrypted network.
      isUnencryptedByAccident = earlierNetwork === 'unencrypted';
      passwordFile = isUnencryptedByAccident ? null : DEFAULT_PASSWORD_PATH;
    }
    if (isMember && source?.kind === 'text' && password === null) warnings.push(STAYS_ENCRYPTED);
  } catch (error) {
    if (!(error instanceof ConfigError)) throw error;
    errors.push(error);
  }
  if (values === null || errors.length > 0) return { loaded: null, errors };
  checkOptionConflicts(values, argv.peers, errors);
  const hasCluster =
    values.kubernetes || input.env['KUBE_API'] || input.env['KUBERNETES_SERVICE_HOST'];
  if (values['expect-npc'] && !hasCluster) {
    errors.push(
      new ConfigError(
        '--expect-npc',
        "network policies need a Kubernetes API server; remove the option, and restrict traffic with 'weave allow'",
      ),
    );
  }
  if (values['pod-sources'].length > 0 && !values.kubernetes) {
    errors.push(
      new ConfigError('--pod-sources', 'pods have names only with --kubernetes; remove the option'),
    );
  }
  const isUnencrypted = password === null && passwordFile === null && !isMember;
  if (isUnencrypted && values['min-protocol-version'] === 3) {
    errors.push(
      new ConfigError('--min-protocol-version', 'protocol version 3 requires a password'),
    );
  }
  const ipam = loadIpam(values, settings, errors);
  const kubernetes = values.kubernetes ? buildKubernetesConfig(input.env, ipam, errors) : null;
  if (errors.length > 0) return { loaded: null, errors };
  const config = buildConfig(values, peers, ipam, kubernetes, input.hostName);
  warnings.push(...exposureWarnings(config), ...getIpamConfigWarnings(ipam, config.name));
  if (password !== null && isWeakPassword(decodeUtf8(password))) warnings.push(WEAK_PASSWORD);
  if (isUnencrypted && config.trustedSubnets.length > 0) {
    warnings.push('--trusted-subnets has no effect without a password');
  }
  const optionsForLog = describeGiven(settings, peers);
  const args = toArguments(settings);
  const options = Object.freeze({ ...values, password: '' });
  const loaded = Object.freeze({
    config,
    password,
    passwordFile,
    isMember,
    earlierNetwork,
    isUnencryptedByAccident,
    warnings,
    overrideWarnings,
    optionsForLog,
    args,
    options,
    givenOptions: settings.map(({ option }) => option),
  });
  return { loaded, errors };
}

function peerError(
  peer: string,
  problem: string,
  argv: OptionValuesAndPeers,
  file: OptionValuesAndPeers,
): ConfigError {
  const isGiven = argv.peers.includes(peer);
  const field = isGiven ? 'peers' : (file.peersField ?? 'peers');
  const hint = isGiven && /[,;]/.test(peer) ? '; separate peers with spaces' : '';
  return new ConfigError(field, `${problem}${hint}`);
}

/**
 * Reads the configuration file. A missing file is an error only if the user gave its path
 * explicitly. The default file is optional.
 */
function readConfigFile(
  input: ConfigInput,
  settings: readonly OptionValueWithSource[],
): OptionValuesAndPeers {
  const none = { settings: [], peers: [], errors: [], unknownFlag: null };
  const { asked, path, reading } = findConfigFile(input, settings);
  if (reading.ok) return parseConfigFileSettings(reading.text, path);
  if (reading.isMissing && asked === undefined) return none;
  return { ...none, errors: [new ConfigError(asked?.field ?? '--config', reading.text)] };
}

function findConfigFile({ readFile }: ConfigInput, settings: readonly OptionValueWithSource[]) {
  const asked = settings.findLast((setting) => setting.option === 'config');
  const path = asked?.value ?? optionSpecs.config.default;
  // `weave reset` names /dev/null in order to inspect the state without the host's settings.
  const reading: FileReadResult =
    path === '/dev/null' ? { ok: true, text: '', mode: 0o600 } : readFile(path);
  return { asked, path, reading };
}

/** Returns a warning for each setting in the configuration file that another source overrides. */
function settingsWithoutEffect(
  file: OptionValuesAndPeers,
  given: readonly OptionValueWithSource[],
  argv: OptionValuesAndPeers,
): string[] {
  const overridden = file.settings.flatMap(({ option, value, field }) => {
    const winner = given.findLast((setting) => setting.option === option);
    if (winner === undefined || winner.value === value) return [];
    return [`${field} has no effect because ${winner.field} overrides it`];
  });
  const isIgnored = argv.peers.length > 0 && file.peers.join() !== argv.peers.join();
  if (!isIgnored || file.peers.length === 0) return overridden;
  return [
    ...overridden,
    `${file.peersField} has no effect because the peers on the command line override it`,
  ];
}

function parseValues(
  settings: readonly OptionValueWithSource[],
  errors: ConfigError[],
): RouterOptionValues | null {
  const values: Record<string, unknown> = {};
  const before = errors.length;
  for (const [option, spec] of Object.entries<OptionSpec>(optionSpecs)) {
    const setting = settings.findLast((candidate) => candidate.option === option);
    const result = spec.schema.safeParse(setting?.value ?? spec.default);
    if (result.success) values[option] = result.data;
    else {
      const message = result.error.issues.map((issue) => issue.message).join('; ');
      errors.push(new ConfigError(setting?.field ?? `--${option}`, message));
    }
  }
  return errors.length > before ? null : (values as unknown as RouterOptionValues);
}

/** Returns an error for each unsupported Weave Net 2 option, unless it is empty or turned off. */
function checkUnsupportedOptions(settings: readonly OptionValueWithSource[]): ConfigError[] {
  return settings.flatMap(({ option, value, field }) => {
    const unsupported = unsupportedOptions.get(option);
    if (unsupported === undefined || value === '' || (unsupported.switch && value === 'false'))
      return [];
    return new ConfigError(field, unsupported.message);
  });
}

function checkOptionConflicts(
  values: RouterOptionValues,
  peers: readonly string[],
  errors: ConfigError[],
): void {
  errors.push(...findListenerConflicts(values));
  if (values.resume && peers.length > 0) {
    errors.push(new ConfigError('--resume', 'this option cannot be combined with a list of peers'));
  }
  if ((values['min-protocol-version'] ?? 2) > values['max-protocol-version']) {
    errors.push(
      new ConfigError(
        '--min-protocol-version',
        'the value must not be greater than --max-protocol-version',
      ),
    );
  }
}

function loadIpam(
  values: RouterOptionValues,
  settings: readonly OptionValueWithSource[],
  errors: ConfigError[],
): IpamConfig | null {
  const given = settings.filter(({ value }) => value !== '').map(({ option }) => option);
  try {
    return buildIpamConfig(values, new Set(given));
  } catch (error) {
    if (!(error instanceof ConfigError)) throw error;
    errors.push(error);
    return null;
  }
}

/**
 * Finds the setting that supplies the password. The command line takes precedence over the
 * environment, and the environment over the configuration file. Within each of these, `password`
 * overrides `password-file`. Returns null if no password is configured and the default password
 * file does not exist.
 */
function passwordSource(
  file: readonly OptionValueWithSource[],
  env: readonly OptionValueWithSource[],
  argv: readonly OptionValueWithSource[],
  input: ConfigInput,
): PasswordSource | null {
  for (const sourceSettings of [argv, env, file]) {
    const text = sourceSettings.findLast((setting) => setting.option === 'password');
    if (text !== undefined) return { settingName: text.field, kind: 'text', value: text.value };
    const path = sourceSettings.findLast((setting) => setting.option === 'password-file');
    if (path === undefined) continue;
    // An empty `password-file` value is treated as an empty password, which disables encryption.
    return {
      settingName: path.field,
      kind: path.value === '' ? 'text' : 'file',
      value: path.value,
    };
  }
  const isPresent = (file: string): boolean => {
    const reading = input.readFile(file);
    return reading.ok || !reading.isMissing;
  };
  const { CREDENTIALS_DIRECTORY: directory = '' } = input.env;
  const credential = `${directory}/${SYSTEMD_CREDENTIAL_NAME}`;
  if (directory !== '' && isPresent(credential)) {
    return {
      settingName: `credential ${SYSTEMD_CREDENTIAL_NAME}`,
      kind: 'credential',
      value: credential,
    };
  }
  return isPresent(DEFAULT_PASSWORD_PATH) ? DEFAULT_PASSWORD_SOURCE : null;
}

const DEFAULT_PASSWORD_SOURCE: PasswordSource = {
  settingName: '--password-file',
  kind: 'file',
  value: DEFAULT_PASSWORD_PATH,
};

const STAYS_ENCRYPTED =
  "the empty password does not disable encryption, because this host is a member of an encrypted network; to leave that network, run 'weave reset'";
const WEAK_PASSWORD =
  'the password is easy to guess; generate a stronger one with "openssl rand -base64 24"';

function exposureWarnings({ http, httpChanges }: RouterConfig): string[] {
  if (httpChanges !== 'any' || http?.kind !== 'tcp' || isLoopback(http)) return [];
  return ['--http-changes any: anyone who can reach --http-addr controls the network'];
}

const SECRET_OPTIONS = new Set(['password', 'token']);

function describeGiven(
  settings: readonly OptionValueWithSource[],
  peers: readonly string[],
): string {
  const last = new Map(settings.map((setting) => [setting.option, setting.value]));
  const parts = [...last].map(([option, value]) =>
    SECRET_OPTIONS.has(option) ? `${option}=<redacted>` : `${option}=${value}`,
  );
  return [...parts, ...peers].join(' ');
}

const toArguments = (settings: readonly OptionValueWithSource[]): string[] =>
  [...new Map(settings.map(({ option, value }) => [option, value]))]
    .filter(([option]) => !/^(password|kubernetes$)/.test(option))
    .map(([option, value]) => `${dashesOf(option)}${option}=${value}`);

function helpText(): string {
  const groups = Object.entries(optionGroups).map(([title, specs]) => {
    const rows = Object.entries(specs).map(([name, spec]) => formatOptionHelp(name, spec));
    return `\n${title}:\n${formatHelpTable(rows)}`;
  });
  return (
    `Usage: weaver [OPTION...] [PEER...]\n${groups.join('')}\n` +
    `${optionSpecs.config.default} accepts a list of peers and the same options, without the leading dashes.\n`
  );
}
