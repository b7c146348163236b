"use strict";
// Every operation with everything about it, on one page. Text goes into the page as text nodes only, never as markup.

// element("a.quiet", {href: "/"}, "text", child): an element with its class, attributes and children.
function element(kind, attributes, ...children) {
  const [name, ...classes] = kind.split(".");
  const made = document.createElement(name);
  made.className = classes.join(" ");
  for (const [key, value] of Object.entries(attributes || {})) made.setAttribute(key, value);
  made.append(...children.filter((child) => child !== null));
  return made;
}

// A description, with what stands between backticks as code.
function prose(text = "") {
  return text.split("`").map((part, place) => (place % 2 ? element("code", {}, part) : part));
}

// Follows a reference inside of the description.
function resolve(api, value) {
  while (value && value.$ref) {
    value = value.$ref.slice(2).split("/").reduce((found, step) => found[step], api);
  }
  return value;
}

// Every operation in the order of the tags: {tag, path, verb, operation}.
function operations(api) {
  const all = [];
  for (const [path, verbs] of Object.entries(api.paths)) {
    for (const [verb, operation] of Object.entries(verbs)) {
      all.push({ tag: operation.tags[0], path, verb, operation });
    }
  }
  const names = new Set([...api.tags.map((tag) => tag.name), ...all.map((one) => one.tag)]);
  const tags = [...names].map((name) => api.tags.find((tag) => tag.name === name) ?? { name });
  return tags.map((tag) => ({ tag, operations: all.filter((one) => one.tag === tag.name) }));
}

// A schema's type and range in words.
function words(schema) {
  if (!schema.type) return "any JSON";
  let text = [].concat(schema.type).join(" or ");
  const choices = schema.enum ?? schema.examples;
  if (choices) text = choices.map((choice) => JSON.stringify(choice)).join(", ");
  // Larger bounds have been rounded when they were read.
  if (Number.isSafeInteger(schema.maximum)) text += `, ${schema.minimum} to ${schema.maximum}`;
  if (schema.maxLength !== undefined) text += `, ${schema.minLength} to ${schema.maxLength} bytes`;
  if (schema.maxItems !== undefined) text += `, ${schema.minItems || 0} to ${schema.maxItems} items`;
  if (schema.minProperties) text += schema.maxProperties ? " with exactly one member" : " with at least one member";
  if (schema.default !== undefined) text += `, default ${schema.default}`;
  return text;
}

// A row for each field of an object, and for those inside of it under names such as `messages[].body.text`.
function rows(api, schema, outer) {
  schema = resolve(api, schema);
  if (schema.items) return rows(api, schema.items, `${outer}[]`);
  return Object.entries(schema.properties || {}).flatMap(([name, property]) => {
    const path = outer ? `${outer}.${name}` : name;
    const needed = (schema.required || []).includes(name) ? "" : " (optional)";
    const row = element("tr", {}, element("td", {}, element("code", {}, path), needed),
      element("td", {}, words(resolve(api, property))), element("td", {}, ...prose(property.description)));
    return [row, ...rows(api, property, path)];
  });
}

// The fields of an object schema as a table.
function fields(api, schema) {
  schema = resolve(api, schema);
  if (!schema.properties) return element("p.quiet", {}, words(schema));
  return element("table", {}, element("tbody", {}, ...rows(api, schema, "")));
}

function heading(api) {
  return element("header", {}, element("h1", {}, `${api.info.title} ${api.info.version}`),
    element("p", {}, api.info.summary, " ", ...prose(api.info.description)),
    element("p", {}, element("a", { href: "docs" }, "Try it"), " · ", element("a", { href: "openapi.json" }, "openapi.json")));
}

function anchor(tag) {
  return `tag-${tag.name.replaceAll(" ", "-")}`;
}

function contents(groups) {
  const item = (id, text, ...more) => element("li", {}, element("a", { href: `#${id}` }, text), ...more);
  const group = ({ tag, operations }) => item(anchor(tag), tag.name,
    element("ul", {}, ...operations.map(({ path, operation }) => item(operation.operationId, path))));
  return element("nav", { "aria-label": "Contents" }, element("ul", {}, ...groups.map(group), item("errors", "Errors")));
}

function section(api, { path, verb, operation }) {
  const parts = [element("h3", { id: operation.operationId }, element(`span.verb.${verb}`, {}, verb.toUpperCase()),
    element("span.path", {}, path)), element("p", {}, operation.summary, " ", ...prose(operation.description))];
  if (operation.parameters) {
    const query = { properties: {}, required: [] };
    for (const parameter of operation.parameters) {
      query.properties[parameter.name] = { ...parameter.schema, description: parameter.description };
      if (parameter.required) query.required.push(parameter.name);
    }
    parts.push(element("p.quiet", {}, "Query"), fields(api, query));
  }
  if (operation.requestBody) {
    const content = operation.requestBody.content["application/json"];
    parts.push(element("p.quiet", {}, "Body"), fields(api, content.schema),
      element("pre", {}, JSON.stringify(content.example, null, 2)));
  }
  for (const [status, reference] of Object.entries(operation.responses)) {
    if (reference.$ref) continue;
    const [type, content] = Object.entries(reference.content)[0];
    parts.push(element("p.quiet", {}, "Answer ", element("code", {}, status), `, ${type}. `, ...prose(reference.description)));
    if (status === "200") parts.push(fields(api, content.schema));
  }
  return parts;
}

// The responses that all operations share.
function common(api) {
  const rows = Object.entries(api.components.responses).map(([name, response]) =>
    element("tr", {}, element("td", {}, name), element("td", {}, ...prose(response.description))));
  return [element("h2", { id: "errors" }, "Errors"), element("p", {}, "The body of an error under a tag v1:"),
    fields(api, { $ref: "#/components/schemas/Failure" }), element("p", {}, "That of the other operations:"),
    fields(api, { $ref: "#/components/schemas/Error" }), element("p.quiet", {}, "Which they are"),
    element("table", {}, element("tbody", {}, ...rows)),
    element("p.quiet", {}, "Each problem of a body or a query that does not validate (422)"),
    fields(api, api.components.schemas.ValidationError.properties.detail.items)];
}

async function render() {
  try {
    const api = await (await fetch("openapi.json")).json();
    const groups = operations(api);
    const chapters = groups.flatMap(({ tag, operations }) => [element("h2", { id: anchor(tag) }, tag.name),
      element("p", {}, ...prose(tag.description)), ...operations.flatMap((one) => section(api, one))]);
    document.body.append(contents(groups), element("main", {}, heading(api), ...chapters, ...common(api)));
    // The browser looked for the target of the address before it was there.
    document.getElementById(location.hash.slice(1))?.scrollIntoView();
  } catch (error) {
    document.body.append(element("p.bad", {}, `The description cannot be read: ${error}`));
  }
}

render();
