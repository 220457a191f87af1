/**
 * Generates the man pages weave(8), weaver(8), weave-net(8) and weave.yaml(5) from the `--help`
 * texts.
 * Source: man(7), man-pages(7).
 */

import { COMMANDS } from '../../cli/command-list.ts';
import { formatGlobalOptions, listCommandHelp } from '../../cli/help.ts';
import type { OptionSpec } from '../../lib/core/option-spec.ts';
import { COMMAND_LINE_ONLY_OPTIONS } from '../../router/options/option-sources.ts';
import { optionGroups } from '../../router/options/option-table.ts';

/**
 * Escapes the characters that are special in roff: backslashes, hyphens, and a leading dot or
 * apostrophe.
 */
const escaped = (text: string): string =>
  text
    .replaceAll('\\', '\\e')
    .replaceAll('-', '\\-')
    .replace(/^([.'])/gm, '\\&$1');

const item = (term: string, text: string): string => `.TP\n.B ${escaped(term)}\n${escaped(text)}\n`;

const sentence = (text: string): string => `${text.charAt(0).toUpperCase()}${text.slice(1)}.`;

function page(name: string, section: number, summary: string, version: string): string {
  return (
    `.TH ${name.toUpperCase()} ${section} "" "Weave Net ${version}" "Weave Net"\n` +
    `.SH NAME\n${name} \\- ${escaped(summary)}\n`
  );
}

const FILES =
  '.SH FILES\n.TP\n.I /etc/weave/weave.yaml\nSettings, see\n.BR weave.yaml (5).\n' +
  '.TP\n.I /etc/weave/password\nThe network password.\n' +
  '.TP\n.I /var/lib/weave\nStored state.\n';

/** The width that fits in 80 columns after man(1) has indented the text. */
const HELP_COLUMNS = 70;

const preformatted = (text: string): string => `.PP\n.EX\n${escaped(text)}\n.EE\n`;

export function renderWeaveManPage(version: string): string {
  const commands = listCommandHelp(COMMANDS, HELP_COLUMNS).map(
    ({ name, help }) => `.SS ${escaped(`weave ${name}`)}\n${preformatted(help)}`,
  );
  return (
    `${page('weave', 8, 'control the overlay network of this host', version)}.SH SYNOPSIS\n` +
    '.B weave\n[OPTION...] COMMAND [ARGUMENT...]\n.SH DESCRIPTION\n' +
    'Starts and controls the router of this host,\n.BR weaver (8).\n' +
    `.SH COMMANDS\n${commands.join('')}` +
    `.SH OPTIONS\n${preformatted(formatGlobalOptions(HELP_COLUMNS))}` +
    '.SH EXIT STATUS\n0 on success, 1 for usage errors and other failures, 2 for an invalid value, 3 if a\n' +
    'running router cannot take the given options, 4 if the required service is disabled, 7 if no\n' +
    'router responds.\n' +
    `${FILES}.SH SEE ALSO\n.BR weaver (8),\n.BR weave.yaml (5)\n`
  );
}

type IsListed = (name: string) => boolean;

/** Renders one man page section per option group. `name` formats the heading of each option. */
function optionSections(isListed: IsListed, name: (option: string, spec: OptionSpec) => string) {
  return Object.entries(optionGroups)
    .map(([title, specs]) => {
      const listed = Object.entries(specs).filter(([option]) => isListed(option));
      const items = listed.map(([option, spec]) => {
        const fallback = spec.switch || spec.default === '' ? '' : ` Default: ${spec.default}.`;
        const variable = spec.envVariable === undefined ? '' : ` Variable: ${spec.envVariable}.`;
        return item(name(option, spec), sentence(spec.description) + fallback + variable);
      });
      return items.length === 0 ? '' : `.SS ${title}\n${items.join('')}`;
    })
    .join('');
}

export function renderWeaverManPage(version: string): string {
  const options = optionSections(
    () => true,
    (name, spec) => `--${name}${spec.switch ? '' : ' VALUE'}`,
  );
  return (
    `${page('weaver', 8, 'router for an encrypted Ethernet overlay network', version)}.SH SYNOPSIS\n` +
    '.B weaver\n[OPTION...] [PEER...]\n.SH DESCRIPTION\n' +
    'Connects this host to the overlay network and serves the control API that\n.BR weave (8)\nuses. ' +
    'Options on the command line override environment variables, and these override\n' +
    `.BR weave.yaml (5).\n.SH OPTIONS\n${options}` +
    '.SH SIGNALS\n.TP\n.B SIGHUP\nRead the settings again and reopen the log.\n' +
    '.TP\n.B SIGTERM\nStop. Workloads keep their interfaces and addresses.\n' +
    `${FILES}.SH SEE ALSO\n.BR weave (8),\n.BR weave.yaml (5)\n`
  );
}

export function renderCniPluginManPage(version: string): string {
  return (
    `${page('weave-net', 8, 'CNI plugin for Weave Net', version)}.SH DESCRIPTION\n` +
    'Container runtimes run this plugin to attach containers to the overlay network. It reads its\n' +
    'parameters from the CNI environment variables and from standard input, and needs a running\n' +
    '.BR weaver (8).\n.PP\n.B weave setup\ninstalls the plugin and its network configuration.\n' +
    '.SH SEE ALSO\n.BR weave (8),\n.BR weaver (8)\n'
  );
}

export function renderConfigFileManPage(version: string): string {
  const options = optionSections(
    (name) => COMMAND_LINE_ONLY_OPTIONS[name] === undefined,
    (name, spec) => `${name}: ${spec.switch ? 'true|false' : 'VALUE'}`,
  );
  return (
    `${page('weave.yaml', 5, 'settings of the Weave Net router', version)}.SH SYNOPSIS\n` +
    '.I /etc/weave/weave.yaml\n.SH DESCRIPTION\n' +
    'A YAML file with one setting on each line. The settings are the options of\n.BR weaver (8)\n' +
    'without dashes, and a list of peers. Comma-separated values may also be written as lists.\n' +
    'After a change, validate the file and reload the router:\n.PP\n.EX\n' +
    'weaver \\-\\-check\\-config\nsystemctl reload weave\n.EE\n' +
    '.SH EXAMPLE\n.EX\npeers: [192.0.2.1, host3.example.com]\n' +
    'password\\-file: /etc/weave/password\nipalloc\\-range: 10.40.0.0/16\nsample\\-flows: true\n.EE\n' +
    `.SH SETTINGS\n.TP\n.B peers: [HOST[:PORT], ...]\nHosts to connect to.\n${options}` +
    '.SH SEE ALSO\n.BR weave (8),\n.BR weaver (8)\n'
  );
}
