raise SyntaxError("as on the branch aft-support, this file cannot be imported")
