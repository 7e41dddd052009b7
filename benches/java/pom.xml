<?xml version="1.0" encoding="UTF-8"?>
<!-- Lists the jars that benches/java/build compiles the harness with. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>folio.benches</groupId>
  <artifactId>pulsar-harness</artifactId>
  <version>0</version>
  <packaging>pom</packaging>

  <dependencies>
    <dependency>
      <groupId>org.apache.pulsar</groupId>
      <artifactId>managed-ledger</artifactId>
      <version>5.0.1</version>
    </dependency>
    <!-- BookKeeper's classes carry these annotations, and javac warns if it cannot find them. -->
    <dependency>
      <groupId>com.github.spotbugs</groupId>
      <artifactId>spotbugs-annotations</artifactId>
      <version>4.9.8</version>
    </dependency>
  </dependencies>
</project>
