/** Renders the reference of the router's options from the declarations behind `weaver --help`. */
import { formatOptionHelp, type OptionSpec } from '../../lib/core/option-spec.ts';
import { COMMAND_LINE_ONLY_OPTIONS } from '../../router/options/option-sources.ts';
import { dashesOf, optionGroups, unsupportedOptions } from '../../router/options/option-table.ts';
import { code, page, plain, table } from './markdown.ts';

const INTRODUCTION = `Give these options to \`weave launch\` or \`weaver\`, or write them without the dashes in \`/etc/weave/weave.yaml\`, as in
\`mtu: 1376\`. The command line overrides environment variables, which override the file. An option without \`VALUE\` is a
switch. \`--OPTION=false\` disables it, and so do \`0\`, \`false\`, \`no\` and \`off\` in its variable, except in \`WEAVE_NO_FASTDP\`, which any value enables.`;

function optionRow([name, spec]: [string, OptionSpec]): string[] {
  const [syntax] = formatOptionHelp(name, spec);
  const hasDefault = spec.default !== (spec.switch ? 'false' : '');
  const restriction = name in COMMAND_LINE_ONLY_OPTIONS ? ' (not in `weave.yaml`)' : '';
  return [
    code(syntax),
    spec.envVariable === undefined ? '' : code(spec.envVariable),
    hasDefault ? code(spec.default) : '',
    plain(spec.description) + restriction,
  ];
}

export const renderOptionsPage = (): string =>
  page('Router options', [
    INTRODUCTION,
    ...Object.entries(optionGroups).flatMap(([title, options]) => [
      `## ${title}`,
      table(['option', 'variable', 'default', 'meaning'], Object.entries(options).map(optionRow)),
    ]),
    '## Unsupported options of Weave Net 2',
    'The router refuses these options, unless they are empty or set to `false`.',
    table(
      ['option', 'reason'],
      [...unsupportedOptions].map(([name, { message }]) => [
        code(`${dashesOf(name)}${name}`),
        plain(message),
      ]),
    ),
  ]);
