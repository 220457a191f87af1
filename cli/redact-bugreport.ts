/**
 * Redacts files and command output for `weave bugreport`. No denylist can cover every form of
 * secret, so only content that is known to be safe is kept. Everything else is replaced by an
 * ellipsis.
 */
export const REDACTED = '…';

/** Config settings whose values are safe to include because they contain no credentials. */
const SAFE_SETTINGS = new Set(
  (
    'port host name nickname peers resume no-discovery no-port-mapping discovery eager ' +
    'conn-limit password-file min-protocol-version max-protocol-version cipher ' +
    'trusted-subnets port-security kubernetes expect-npc allow-mcast npc-metrics-addr ' +
    'weave-bridge mtu no-expose no-dhcp allow-ipv6-routers no-masq-local socket http-addr ' +
    'http-changes status-addr metrics-addr sample-flows log-level log-format db-prefix ' +
    'host-root proc-path no-fastdp lanes disable no-dns dns-domain dns-listen-address dns-ttl ' +
    'pod-sources metrics-allow dns-allow resolv-conf dns-fallback-timeout docker-api docker-bridge ' +
    'force-tcp ipalloc-range ipalloc-range6 ' +
    'ipalloc-default-subnet ipalloc-init ipalloc-reclaim-after ipalloc-allow-overlap'
  ).split(' '),
);

/**
 * Names of the log fields whose values are only names, addresses or numbers, and may therefore
 * appear in a bug report.
 */
const SAFE_FIELDS = new Set(
  (
    'address addresses allowed bridge chain cidr clash code connId container count device ' +
    'deviceName file from hostname id ident kind kept kilobytes masquerade mtu name names ' +
    'network node nodeName nickname nodes offload option options outbound passwordFile path ' +
    'peer pid pod port ports remoteAddr route router rules servers signal sinceMs socket ' +
    'source stack state subnet table target type until version workloads'
  ).split(' '),
);
/** Names of the log fields that contain free text. Their values are redacted word by word. */
const FREE_TEXT_FIELDS = new Set(
  'error errors reason why was fault problem remedy hint message'.split(' '),
);

/** Matches a comma-separated list of names, numbers and paths. */
const NAMES = /^\[?[\w.:/[\]%-]*(?:,\s*[\w.:/[\]%-]+)*\]?$/;
const ADDRESSES = /^[\da-f.:/ ]+$/;
/**
 * Matches one alphanumeric part of a harmless name, such as `web` or `01` in `web-01`. Keys and
 * tokens do not match, because they are too long or mix upper and lower case.
 */
const PART = /^(?:[a-z0-9]{0,20}|[A-Z0-9]{1,16}|[A-Z][a-z]{1,15})$/;
const isName = (text: string): boolean =>
  (NAMES.test(text) || ADDRESSES.test(text)) &&
  text.split(/[^A-Za-z0-9]+/).every((part) => PART.test(part));

const nameOnly = (text: string): string => (isName(text) ? text : REDACTED);

/**
 * Patterns for the words that may stay unredacted in free text: ordinary words, error codes,
 * numbers with units, IP addresses and file paths.
 */
const WORDS = [
  /[A-Z]?[a-z]+(?:['-][a-z]+)*|[A-Z]{1,16}/,
  /\d{1,9}(?:\.\d+)?[a-zA-Z%]{0,3}|v?\d+(?:\.\d+){1,3}(?:\/\d+)?(?::\d+)?/,
  /\[?[0-9a-f]{0,4}(?::[0-9a-f]{0,4}){2,7}\]?(?:\/\d+|:\d+)?/,
  /(?:\/[a-z][a-z0-9.-]{0,15})+/,
];
const WORD = new RegExp(`^(?:${WORDS.map(({ source }) => source).join('|')})$`);

/**
 * Replaces every word of a message with an ellipsis, unless the word matches one of the safe
 * patterns in `WORDS`.
 */
export const redactMessage = (text: string): string =>
  text.replace(/[^\s"'`,;()]+/g, (token) => {
    const [, word = '', end = ''] = /^(.*?)([.:!?]*)$/.exec(token) ?? [];
    return word === '' || word === '-' || WORD.test(word) ? token : `${REDACTED}${end}`;
  });

/** Redacts the config file and strips its comments. */
export function redactConfigFile(text: string): string {
  let isKnown = false;
  const lines = text.split(/\r\n?|\n/).flatMap((line) => {
    const [, name, value = ''] = /^["']?([\w-]+)["']?\s*[:=]\s*(.*)$/.exec(line) ?? [];
    const shown = (value || line)
      .replace(/(^|\s)#.*/, '')
      .replace(/["']|^\s*- /g, '')
      .trim();
    if (name !== undefined) {
      isKnown = SAFE_SETTINGS.has(name);
      const isEmpty = value === '';
      return `${nameOnly(name)}:${isEmpty ? '' : ` ${isKnown ? nameOnly(shown) : REDACTED}`}`;
    }
    // A line without a setting name continues the previous setting, for example as a list item.
    // Show it only if that setting is known to be safe.
    return shown.trim() === '' ? [] : isKnown ? nameOnly(shown) : REDACTED;
  });
  return lines.join('\n');
}

const LOG_LINE =
  /^((?:DEBU|INFO|WARN|ERRO): [\d/]+ [\d:.]+) (.*?)((?: \w+=(?:"(?:[^"\\]|\\.)*"|\S*))*)$/;
const FIELD = / (\w+)=("(?:[^"\\]|\\.)*"|\S*)/g;
/** Matches a line of a stack trace. */
const STACK_FRAME = /^\s+at [\w.<>#* ]+\(?(?:file:\/\/|node:)?[\w./-]*:\d+:\d+\)?$/;

/**
 * Redacts a log in the format of router/process/create-logger.ts. Lines in other formats are
 * counted and omitted.
 */
export function redactLog(text: string): string {
  let others = 0;
  const lines = text.split('\n').flatMap((line) => {
    const shown = line.startsWith('{') ? jsonLine(line) : textLine(line);
    if (shown === null && line.trim() !== '') others += 1;
    return shown ?? [];
  });
  if (others > 0) lines.push(`(omitted ${others} lines from other programs)`);
  return lines.join('\n');
}

function textLine(line: string): string | null {
  if (STACK_FRAME.test(line)) return line;
  const [, start, text = '', fields = ''] = LOG_LINE.exec(line) ?? [];
  if (start === undefined) return null;
  const shown = fields.replace(FIELD, (_, name: string, value: string) => {
    const isQuoted = value.startsWith('"');
    return ` ${name}=${redactField(name, isQuoted ? value.slice(1, -1) : value, isQuoted ? '"' : '')}`;
  });
  return `${start} ${redactMessage(text)}${shown}`;
}

function redactField(name: string, value: string, quote = ''): string {
  const shown = FREE_TEXT_FIELDS.has(name)
    ? redactMessage(value)
    : SAFE_FIELDS.has(name)
      ? nameOnly(value)
      : REDACTED;
  return `${quote}${shown}${quote}`;
}

function jsonLine(line: string): string | null {
  try {
    const { time, level, ...fields } = JSON.parse(line) as Record<string, unknown>;
    const shown = Object.entries(fields).map(([name, value]) => {
      return [nameOnly(name), redactField(name, `${value}`)];
    });
    const start = { time: nameOnly(`${time}`), level: nameOnly(`${level}`) };
    return JSON.stringify({ ...start, ...Object.fromEntries(shown) });
  } catch {
    return null;
  }
}

/**
 * Redacts the output of `ip` and `nft`. User-supplied text can only appear there in interface
 * aliases and in quoted strings (rule comments and log prefixes). Both are removed, except for
 * quoted strings that are interface names.
 */
export const redactCommandOutput = (text: string, interfaces: readonly string[]): string =>
  text
    .replace(/^(\s*alias ).*$/gm, `$1${REDACTED}`)
    .replace(/"([^"\n]*)"/g, (whole, inner: string) =>
      interfaces.includes(inner.replace(/\*$/, '')) ? whole : `"${REDACTED}"`,
    );

/** Keeps only the well-formed resolver directives of resolv.conf. */
export const redactResolvConf = (text: string): string =>
  text
    .split('\n')
    .filter((line) => /^(?:nameserver|search|domain|options)(?:\s+[\w.:%-]{1,64})+$/.test(line))
    .join('\n');
