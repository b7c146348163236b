"use strict";
// Starts Swagger UI. Its button "Authorize" takes a token, which goes into the header Authorization and is not stored.

// Writes marks that have no width, and change how the text around them looks, as JSON does. An answer stays the same JSON.
function visible(text) {
  const marks = /[\x00-\x08\x0b-\x1f\x7f-\x9f\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ufeff]/g;
  return text.replace(marks, (mark) => "\\u" + mark.charCodeAt(0).toString(16).padStart(4, "0"));
}

// Answers have names and bodies that other clients wrote.
const visibleAnswers = {
  wrapComponents: {
    HighlightCode: (Original, { React }) => ({ children, ...rest }) =>
      React.createElement(Original, rest, typeof children === "string" ? visible(children) : children),
  },
};

document.documentElement.classList.toggle("dark-mode", matchMedia("(prefers-color-scheme: dark)").matches);

// A proxy may serve the node under a prefix, which the description does not know.
const root = new URL(".", location).href;

SwaggerUIBundle({
  url: `${root}openapi.json`,
  requestInterceptor: (request) =>
    request.loadSpec ? request : Object.assign(request, { url: request.url.replace(`${location.origin}/`, () => root) }),
  dom_id: "#page",
  plugins: [visibleAnswers],
  // The default sends the address of the description to another site.
  validatorUrl: null,
  deepLinking: true,
  tryItOutEnabled: true,
  displayRequestDuration: true,
  defaultModelsExpandDepth: 0,
});
