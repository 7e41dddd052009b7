<?xml version="1.0" encoding="UTF-8"?>
<!-- Lists the jars of the reference server, which ci/pulsar installs. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>folio.interop</groupId>
  <artifactId>pulsar-server</artifactId>
  <version>0</version>
  <packaging>pom</packaging>

  <!-- Selects Pulsar's version of Netty. Maven would otherwise mix it with the older ones of other dependencies. -->
  <dependencyManagement>
    <dependencies>
      <dependency>
        <groupId>io.netty</groupId>
        <artifactId>netty-bom</artifactId>
        <version>4.2.19.Final</version>
        <type>pom</type>
        <scope>import</scope>
      </dependency>
    </dependencies>
  </dependencyManagement>

  <dependencies>
    <dependency>
      <groupId>org.apache.pulsar</groupId>
      <artifactId>pulsar-broker</artifactId>
      <version>5.0.1</version>
      <exclusions>
        <!-- Only functions and their package storage use it. -->
        <exclusion>
          <groupId>org.apache.distributedlog</groupId>
          <artifactId>*</artifactId>
        </exclusion>
      </exclusions>
    </dependency>
    <!-- Maven would otherwise select a version that is too old for Pulsar's jackson-databind. -->
    <dependency>
      <groupId>com.fasterxml.jackson.core</groupId>
      <artifactId>jackson-annotations</artifactId>
      <version>2.21</version>
    </dependency>
  </dependencies>
</project>
