/**
 * Reads raw settings from the command line, the environment and the configuration file. Values are
 * parsed and validated later.
 * Source: spec/weave-net-2/cli.md 6 (syntax), 7 (variables).
 */

import { formatConfigValue, loadYaml, parseConfigDocument } from '../../lib/api/io/config-file.ts';
import { ConfigError } from '../../lib/core/errors.ts';
import { findClosestWord } from '../../lib/core/find-closest-word.ts';
import type { OptionValuesAndPeers, OptionValueWithSource } from '../../lib/core/option-spec.ts';
import { toVisibleText } from '../../lib/core/pasted-text.ts';
import { truncateForErrorMessage } from '../../lib/core/untrusted-text.ts';
import { dashesOf, type OptionName, optionSpecs, unsupportedOptions } from './option-table.ts';

function isSwitch(option: string): boolean | undefined {
  const spec = Object.hasOwn(optionSpecs, option)
    ? optionSpecs[option as OptionName]
    : unsupportedOptions.get(option);
  return spec?.switch;
}

/**
 * Returns a "did you mean" hint for an unknown option. `dashes` is the prefix to show before the
 * suggestion.
 */
export function suggestSimilarOption(name: string, dashes: '--' | ''): string {
  const near = findClosestWord(name, Object.keys(optionSpecs));
  if (near === undefined) return "see 'weaver --help'";
  return `did you mean ${dashes}${near}?`;
}

/**
 * Parses the router's command line. An option is written as `--name value` or `--name=value`. A
 * boolean flag is written as `--name`, `--name=true` or `--name=false`. Arguments that are not
 * options, and all arguments after `--`, are peer addresses. If an option is repeated, the last
 * value wins.
 */
export function parseCommandLineSettings(argv: readonly string[]): OptionValuesAndPeers {
  const settings: OptionValueWithSource[] = [];
  const peers: string[] = [];
  const errors: ConfigError[] = [];
  let unknownFlag: string | null = null;
  let onlyPeers = false;
  for (let i = 0; i < argv.length; i++) {
    const argument = argv[i] as string;
    if (argument === '--' && !onlyPeers) {
      onlyPeers = true;
      continue;
    }
    const match = onlyPeers ? null : /^(--?)([^-=][^=]*)(=[\s\S]*)?$/.exec(argument);
    if (match === null) {
      peers.push(argument);
      continue;
    }
    const option = argument === '-h' ? 'help' : (match[2] as string);
    const field = `${match[1]}${match[2]}`;
    const switched = isSwitch(option);
    const dashes = argument === '-h' ? '-' : dashesOf(option);
    if (switched === undefined || match[1] !== dashes) {
      unknownFlag ??= field;
      errors.push(new ConfigError(field, `unknown option; ${suggestSimilarOption(option, '--')}`));
      continue;
    }
    let value = match[3]?.slice(1);
    if (value === undefined && switched) value = 'true';
    if (value === undefined) {
      i += 1;
      value = argv[i];
    }
    if (value === undefined) errors.push(new ConfigError(field, 'this option requires a value'));
    else settings.push({ option, value, field });
  }
  return { settings, peers, errors, unknownFlag };
}

/** Reads settings from environment variables. Empty variables count as unset, as in Weave Net 2. */
export function readEnvironmentSettings(env: Readonly<NodeJS.ProcessEnv>) {
  const settings: OptionValueWithSource[] = [];
  for (const [option, spec] of Object.entries(optionSpecs)) {
    const given = spec.envVariable === undefined ? undefined : env[spec.envVariable];
    if (given === undefined || given === '') continue;
    // In Weave Net 2, any value enables its only such variable.
    const isOff = /^(0|false|no|off)$/i.test(toVisibleText(given)) && option !== 'no-fastdp';
    const value = spec.switch ? `${!isOff}` : given;
    settings.push({ option, value, field: spec.envVariable as string });
  }
  return settings;
}

/** A file that is not a configuration at all would yield an error for each line. */
export const MAX_REPORTED_ERRORS = 20;

const COMMAND_LINE_ONLY = 'this option is only allowed on the command line';

/** The options that are not allowed in the configuration file, with their error messages. */
export const COMMAND_LINE_ONLY_OPTIONS: Readonly<Record<string, string>> = {
  password:
    'not allowed in the configuration file; store the password in a separate file and set password-file',
  config: COMMAND_LINE_ONLY,
  'check-config': COMMAND_LINE_ONLY,
  'print-identity': COMMAND_LINE_ONLY,
  'print-peer-name': COMMAND_LINE_ONLY,
  'take-over': COMMAND_LINE_ONLY,
  kubernetes: COMMAND_LINE_ONLY,
  version: COMMAND_LINE_ONLY,
  help: COMMAND_LINE_ONLY,
};

/**
 * Parses the configuration file.
 * @param text A YAML mapping from option names to values. The value of `peers` is a list. If any
 *   other option has a list as its value, the items are joined into a comma-separated string.
 * @param path The file's path, for error messages.
 */
export function parseConfigFileSettings(text: string, path: string): OptionValuesAndPeers {
  const settings: OptionValueWithSource[] = [];
  const errors: ConfigError[] = [];
  let peers: string[] = [];
  const fail = (field: string, message: string): void => {
    errors.push(new ConfigError(field, message));
  };
  const yaml = loadYaml();
  const document = parseConfigDocument(text);
  const { contents } = document;
  // Keep only the first line of the parser's error, which gives the position. The remaining lines
  // quote the file's contents, which should not end up in the log.
  const syntaxError = document.errors[0]?.message.replace(/:?\n.*/s, '');
  const isEmpty = contents === null || (yaml.isScalar(contents) && contents.value === null);
  if (syntaxError !== undefined) fail(path, syntaxError);
  else if (!isEmpty && !yaml.isMap(contents))
    fail(path, 'expected lines of the form "option: value"');
  const pairs = errors.length === 0 && yaml.isMap(contents) ? contents.items : [];
  const seen = new Set<string>();
  for (const pair of pairs) {
    if (errors.length > MAX_REPORTED_ERRORS) break;
    const key = truncateForErrorMessage(String(pair.key));
    const field = `${key} in ${path}`;
    const value = formatConfigValue(pair.value);
    if (seen.has(key)) fail(field, 'keys must be unique');
    else if (value === null) fail(field, 'expected a string, a number, a boolean or a list');
    else if (key === 'peers') peers = splitPeers(value);
    else if (isSwitch(key) === undefined)
      fail(field, `unknown option; ${suggestSimilarOption(key, '')}`);
    else if (COMMAND_LINE_ONLY_OPTIONS[key] !== undefined)
      fail(field, COMMAND_LINE_ONLY_OPTIONS[key]);
    else settings.push({ option: key, value: isSwitch(key) ? toBoolean(value) : value, field });
    seen.add(key);
  }
  return { settings, peers, peersField: `peers in ${path}`, errors, unknownFlag: null };
}

/** Converts the booleans of YAML 1.1, which tools such as Ansible still write. */
const toBoolean = (value: string): string =>
  value.replace(/^(yes|on)$/i, 'true').replace(/^(no|off)$/i, 'false');

/** Splits the peers, which may be given as a list or as a comma-separated string. */
const splitPeers = (value: string): string[] =>
  value
    .split(',')
    .map((text) => text.trim())
    .filter((text) => text !== '');
