AllCops:
  TargetRubyVersion: 3.1
  # A later RuboCop then applies the same rules.
  NewCops: disable
  SuggestExtensions: false

Layout/LineLength:
  Max: 140

Style/StringLiterals:
  EnforcedStyle: double_quotes

Style/StringLiteralsInInterpolation:
  EnforcedStyle: double_quotes
