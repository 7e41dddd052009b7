# Both parents extend base, which is not a cycle. Values that right inherits from base override those of left.
extends: [left, right]
section:
  deleted: null
  new:
    inside: "1"
    nothing: ~
scalar:
  is: a section now
  not: null
gone: null
